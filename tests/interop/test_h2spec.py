"""The conformance tests of h2spec for HTTP/2, against the server for gRPC clients."""

import asyncio
import re

import pytest

from ledgermq.base.net.tls.contexts import server_tls
from ledgermq.base.net.tls.settings import TlsSettings
from ledgermq.proxy.http2.call import Call
from ledgermq.proxy.http2.server import GrpcServer
from tests.interop.conftest import unavailable
from tests.support import go

pytestmark = pytest.mark.interop

H2SPEC = "github.com/summerwind/h2spec/cmd/h2spec"
VERSION = "v2.2.1+incompatible"


def _serve(call: Call) -> None:
    async def echo() -> None:
        while (message := await call.receive()) is not None:
            call.send(message)
        call.end()

    call.run(echo)


@pytest.mark.parametrize("options", [[], ["--tls", "--insecure"]], ids=["plain text", "TLS"])
async def test_all_rules_hold(options: list[str]) -> None:
    try:
        program = await asyncio.to_thread(go.install, H2SPEC, VERSION, "h2spec")
    except go.GoMissingError as e:
        unavailable(str(e))
    tls = server_tls(TlsSettings({"tls.server.mode": "permissive"}), protocols=("h2",))
    server = GrpcServer(_serve, host="127.0.0.1", tls=tls)
    port = await server.start(0)
    arguments = ["--strict", "--host", "127.0.0.1", "--port", str(port), "--timeout", "30"]
    run = await asyncio.create_subprocess_exec(
        program, *arguments, *options, stdout=asyncio.subprocess.PIPE
    )
    printed = (await run.communicate())[0].decode()
    await server.close()
    assert re.search(r"\b(\d+) tests, \1 passed", printed), printed
    assert run.returncode == 0
