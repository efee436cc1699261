"""Podman's Docker API on a host of the test's own, and a shell whose `docker` uses it.

conda-forge has the clients: docker-cli and docker-compose.
"""

import json
import re
import shutil
import subprocess
import threading
from contextlib import ExitStack, contextmanager

import pytest

from tests.interop.jvm import cache_folder, locked
from tests.support import podman, wait_until
from tests.support.cluster import ROOT
from tests.support.hosts import Hosts

COMPOSE = "docker compose -f deploy/container/compose.yaml"
_HEALTH_PAUSE_S = 2.0


def page_block(text):
    """Return the only block of commands in docs/containers.md that has this text."""
    page = (ROOT / "docs/containers.md").read_text("utf-8")
    [block] = [b for b in re.findall(r"```console\n(.*?)```", page, re.DOTALL) if text in b]
    return block


def leader_of(engine):
    """Return the service of compose.yaml that leads."""
    lines = engine.type(f"{COMPOSE} exec n0 mqadmin clusterList").splitlines()
    [port] = [row[3][-5:] for row in map(str.split, lines) if row[1:3] == ["RaftNode00", "0"]]
    return {"10911": "n0", "10921": "n1", "10931": "n2"}[port]


@contextmanager
def running_engine(folder):
    """Yield an engine without containers. This thread is on its host, which has no route out."""
    if missing := [name for name in ("docker", "docker-compose") if not shutil.which(name)]:
        pytest.skip(f"needs {', '.join(missing)}")
    podman.require_image()
    # One engine at a time: the page's containers have fixed names.
    lock = locked(cache_folder() / "engine")
    with lock, Hosts("machine") as hosts, hosts.inside("machine"), ExitStack() as stack:
        engine = Engine(folder, hosts.addresses["machine"])
        engine.start(stack)
        yield engine


class Engine:
    """Attributes: `folder` resembles the checkout; `address` is that of the host in its network."""

    def __init__(self, folder, address, timeout_s=600):
        self.folder, self.address, self._timeout_s = folder, address, timeout_s
        self._socket = cache_folder().with_name("containers") / "docker.sock"
        self.env = {"PATH": podman.ENVIRONMENT["PATH"], "HOME": str(folder)}
        self.env["DOCKER_HOST"] = f"unix://{self._socket}"
        self._is_ending = threading.Event()
        shutil.copytree(ROOT / "deploy/container", folder / "deploy/container")
        (folder / "deploy/container/.env").unlink(missing_ok=True)
        (plugins := folder / ".docker/cli-plugins").mkdir(parents=True)
        (plugins / "docker-compose").symlink_to(shutil.which("docker-compose"))

    def start(self, stack):
        _remove_everything()
        stack.callback(_remove_everything)
        words = ["podman", "system", "service", "--time=0", f"unix://{self._socket}"]
        log = stack.enter_context((self.folder / "podman.log").open("w"))
        env = podman.ENVIRONMENT | {"DISABLE_HC_SYSTEMD": "true"}
        service = stack.enter_context(subprocess.Popen(words, env=env, stdout=log, stderr=log))
        stack.callback(service.kill)
        wait_until(lambda: not self.run("docker ps").returncode, 60, "Podman's API")
        checker = threading.Thread(target=self._do_dockers_part)
        checker.start()
        stack.callback(checker.join)
        stack.callback(self._is_ending.set)

    def run(self, script):
        return subprocess.run(
            ["sh", "-ec", script], cwd=self.folder, env=self.env, stdin=subprocess.DEVNULL,
            capture_output=True, text=True, timeout=self._timeout_s, check=False,
        )  # fmt: skip

    def type(self, script):
        """Run commands and return their output. Buildah has built the image already.

        Through the API of Podman 4, `docker run --rm` always exits with 0: use `podman.run`.
        """
        done = self.run(script.replace(" --build", "").replace(f"{COMPOSE} build\n", ""))
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    def inspect(self, name):
        return json.loads(self.type(f"docker inspect {name}"))[0]

    def wait_until_healthy(self, name):
        def is_healthy():
            state = self.inspect(name)["State"]
            assert state["Running"], self.type(f"docker logs {name} 2>&1")
            return state["Health"]["Status"] == "healthy" or self._is_ending.wait(1)

        wait_until(is_healthy, self._timeout_s, f"the health check of {name}")

    def _do_dockers_part(self):
        """Let containers reach their own published ports, and check the health of starting ones.

        Podman 4 sets no hairpin mode, and leaves health checks to systemd.
        """
        while not self._is_ending.wait(_HEALTH_PAUSE_S):
            for link in json.loads(podman.output("bridge", "-json", "link")):
                podman.run("bridge", "link", "set", "dev", link["ifname"], "hairpin", "on")
            starting = podman.run("podman", "ps", "--quiet", "--filter=health=starting")
            for container in starting.stdout.split():
                podman.run("podman", "healthcheck", "run", container)


def _remove_everything():
    """Remove the containers, volumes and networks of tests, but not the pods of another one."""
    found = json.loads(podman.output("podman", "ps", "--all", "--format=json"))
    if own := [each["Id"] for each in found if "pod" not in (each["Labels"] or {})]:
        podman.output("podman", "rm", "--force", "--depend", "--ignore", "--time=0", *own)
    for kind in ("volume", "network"):
        podman.output("podman", kind, "prune", "--force")
