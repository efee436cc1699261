"""Runs a pod's container with Podman, from the image of the checkout, whichever image it names."""

import subprocess

from tests.support import podman, wait_until


class Container:
    """A running container.

    Args:
        folder: for its log.
        network: the name of its network namespace.
        pod: its Pod.
        variables: its environment.
        mounts: path in the container -> (folder or file of this machine, is it read-only).
    """

    def __init__(self, folder, network, pod, variables, mounts):
        [spec] = pod["spec"]["containers"]
        self.log, self._name = folder / "log", network
        words = [
            "podman", "run", "--rm", f"--name={self._name}", f"--network=ns:/run/netns/{network}",
            f"--hostname={pod['metadata']['name']}", "--no-hosts", "--dns=none", "--no-healthcheck",
            "--image-volume=ignore", "--label=pod=",
            *_restrictions(pod["spec"]["securityContext"], spec),
            *(f"--env={name}={value}" for name, value in variables.items()),
            *(f"--volume={source}:{path}{':ro' * ro}" for path, (source, ro) in mounts.items()),
            podman.IMAGE, *spec["command"],
        ]  # fmt: skip
        folder.mkdir(exist_ok=True)
        with self.log.open("a") as log:
            self.process = subprocess.Popen(
                words, env=podman.ENVIRONMENT, stdin=subprocess.DEVNULL, stdout=log, stderr=log
            )

    def run(self, *words):
        """Run a command as `kubectl exec` does."""
        return podman.run("podman", "exec", self._name, *words)

    def terminate(self):
        podman.output("podman", "kill", "--signal=TERM", self._name)

    def kill(self):
        def has_ended():
            # Podman may not have created the container yet.
            podman.run("podman", "rm", "--force", "--time=0", self._name)
            return self.process.poll() is not None

        wait_until(has_ended, 120, f"the end of {self._name}")


def _restrictions(of_pod, spec):
    """Yield the options for the security contexts. Podman applies its seccomp profile anyway."""
    own = spec["securityContext"]
    yield f"--user={of_pod['runAsUser']}:{of_pod.get('runAsGroup', 0)}"
    if "fsGroup" in of_pod:
        yield f"--group-add={of_pod['fsGroup']}"
    yield from (f"--cap-drop={name}" for name in own["capabilities"]["drop"])
    if not own["allowPrivilegeEscalation"]:
        yield "--security-opt=no-new-privileges"
    if own.get("readOnlyRootFilesystem"):
        yield from ("--read-only", "--read-only-tmpfs=false")
