"""`mqnamesrv`: command line options, boot line, signals."""

import sys
from argparse import Namespace
from collections.abc import Sequence
from pathlib import Path
from typing import override

from ledgermq.base.net.own_machine import HOW_TO_OPEN
from ledgermq.process.program import OnePortProgram
from ledgermq.process.reading import Reading
from ledgermq.remoting.acl.access import Access

from .app import NamesrvApp
from .config import NamesrvConfig, read_config

_HELP = """usage: mqnamesrv [-c <arg>] [-h] [-n <arg>] [-p] [-v] [--check-access]
 -c,--configFile <arg>      Name server config properties file
 -h,--help                  Print help
 -m,--printImportantConfig  Print important config items
 -n,--namesrvAddr <arg>     Accepted for compatibility; has no effect
 -p,--printConfigItem       Print all config items
 -v,--version               Print the version
 --check-access             Exit with 1 unless there are accounts or a bindAddress

Examples:
 mqnamesrv                                listen on port 9876
 mqnamesrv -c conf/dledger/namesrv.conf   with listenPort = 9877 in that file
 nohup mqnamesrv -c conf/dledger/namesrv.conf &   keep running after the terminal is closed
 mqnamesrv -c conf/dledger/namesrv.conf -p   print every key, its value and its source
Log: namesrv.log in $ROCKETMQ_LOG_HOME, or in ~/logs/rocketmqlogs.
"""


def main(arguments: Sequence[str] | None = None) -> None:
    """Run a name server until SIGTERM or SIGINT; exit codes: 0 stopped, 1 failed, 2 bad usage."""
    sys.exit(_NameServer("namesrv", _HELP).run(arguments))


class _NameServer(OnePortProgram[NamesrvConfig]):
    @override
    def read(self, path: Path | None, options: Namespace) -> Reading[NamesrvConfig]:
        reading = read_config(path)
        if options.namesrv:
            reading.warnings.append(
                "-n has no effect: name servers do not communicate with each other"
            )
        return reading

    @override
    def access_warnings(self, config: NamesrvConfig, access: Access) -> list[str]:
        found = super().access_warnings(config, access)
        if not config.serves_others:
            found.append(f"this name server serves only its own machine. {HOW_TO_OPEN}")
        return found

    @override
    def make_server(self, config: NamesrvConfig) -> NamesrvApp:
        return NamesrvApp(config)

    @override
    def boot_line(self, config: NamesrvConfig, address: str) -> str:
        return f"The Name Server boot success. serializeType=JSON, address {address}"


if __name__ == "__main__":
    main()
