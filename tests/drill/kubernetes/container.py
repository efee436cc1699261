"""Runs a pod's command in namespaces of its own, on a root folder that resembles the image.

The root has this machine's programs and the checkout. User, folders and variables are those of
deploy/container/Dockerfile.
"""

import os
import shlex
import signal
import subprocess
import sys
import tomllib
from pathlib import Path

from tests.support import wait_until
from tests.support.cluster import ROOT

_UID = 3000
_SHARED = ("/usr", "/bin", "/sbin", "/lib", "/lib64", sys.base_prefix, sys.prefix, str(ROOT))
_IMAGE_VARIABLES = {
    "PATH": "/opt/ledgermq/bin:/usr/bin:/bin",
    "HOME": "/home/rocketmq",
    "ROCKETMQ_HOME": "/home/rocketmq",
    "ROCKETMQ_LOG_HOME": "/opt/ledgermq/log",
    "PYTHONPATH": str(ROOT),
}


class Container:
    """A running container.

    Args:
        folder: for its root and its log.
        network: the name of its network namespace.
        pod: its Pod.
        variables: its environment.
        mounts: path in the container -> (folder or file of this machine, is it read-only).
    """

    def __init__(self, folder, network, pod, variables, mounts):
        [spec] = pod["spec"]["containers"]
        name, root = pod["metadata"]["name"], folder / "root"
        self.log = folder / "log"
        variables = _IMAGE_VARIABLES | {"HOSTNAME": name} | variables
        user = pod["spec"]["securityContext"]["runAsUser"]
        # A change of the user would clear the signal by which `unshare` kills its child.
        self._as_user = [
            "setpriv", f"--reuid={user}", f"--regid={_UID}", "--clear-groups", "--no-new-privs",
            "--bounding-set=-all", "--pdeathsig=keep", "env", "-i", "-C", "/home/rocketmq/bin",
            *(f"{key}={value}" for key, value in variables.items()),
        ]  # fmt: skip
        _write_image(root)
        shared = {path: (Path(path), True) for path in _SHARED if Path(path).exists()}
        lines = [["hostname", name], ["mount", "--bind", root, root]]
        lines += _mount_commands(root, mounts | shared | {"/dev": (Path("/dev"), True)})
        lines.append(["mount", "-t", "proc", "proc", root / "proc"])
        if spec["securityContext"].get("readOnlyRootFilesystem"):
            lines.append(["mount", "-o", "remount,bind,ro", root])
        lines.append(["exec", "chroot", root, *self._as_user, *spec["command"]])
        script = "\n".join(shlex.join(map(str, line)) for line in lines)
        apart = ["unshare", "--mount", "--pid", "--uts", "--fork", "--kill-child"]
        with self.log.open("a") as log:
            os.chown(self.log, user, _UID)
            self.process = subprocess.Popen(
                ["nsenter", f"--net=/run/netns/{network}", *apart, "sh", "-ec", script],
                stdin=subprocess.DEVNULL, stdout=log, stderr=log,
            )  # fmt: skip
        children = Path(f"/proc/{self.process.pid}/task/{self.process.pid}/children")
        self._pid = int(wait_until(children.read_text, what=f"the first process of {name}"))

    def run(self, *words):
        """Run a command as `kubectl exec` does."""
        enter = ["nsenter", f"--target={self._pid}", "--net", "--mount", "--pid", "--uts", "--root"]
        return subprocess.run(
            [*enter, *self._as_user, *words],
            stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=300, check=False,
        )  # fmt: skip

    def terminate(self):
        os.kill(self._pid, signal.SIGTERM)

    def kill(self):
        self.process.kill()
        self.process.wait()


def _mount_commands(root, mounts):
    for path, (source, is_read_only) in mounts.items():
        target = f"{root}{path}"
        yield ["mkdir", "-p", target] if source.is_dir() else ["touch", target]
        yield ["mount", "--bind", "-o", "ro" if is_read_only else "rw", source, target]


def _write_image(root):
    for name in ("etc", "proc", "opt/ledgermq/bin", "opt/ledgermq/log", "home/rocketmq/bin"):
        (root / name).mkdir(parents=True)
    for name in ("home/rocketmq", "home/rocketmq/bin"):
        os.chown(root / name, _UID, _UID)
    (root / "etc/passwd").write_text(f"rocketmq:x:{_UID}:{_UID}::/home/rocketmq:/bin/sh\n")
    (root / "etc/nsswitch.conf").write_text("hosts: files\n")
    for name in ("broker", "namesrv", "proxy", "dashboard"):
        (root / f"opt/ledgermq/log/{name}.log").symlink_to("/dev/stdout")
    programs = {"python": f'#!/bin/sh\nexec {shlex.quote(sys.executable)} "$@"\n'}
    project = tomllib.loads((ROOT / "pyproject.toml").read_text("utf-8"))["project"]
    for name, entry in project["scripts"].items():
        module, function = entry.split(":")
        call = f"from {module} import {function}\nraise SystemExit({function}())\n"
        programs[name] = f"#!{sys.executable}\n{call}"
    for name, text in programs.items():
        (root / "opt/ledgermq/bin" / name).write_text(text)
        (root / "opt/ledgermq/bin" / name).chmod(0o755)
