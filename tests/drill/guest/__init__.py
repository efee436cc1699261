"""The real image on an emulated machine: Docker's engine, a kubelet and power cuts.

Docker's engine, containerd, the kubelet and kube-proxy change settings of the whole machine, so
they run only in the guest. Its network has no way out. Clients and the control plane run beside it.

It needs what tests/support/podman.py and tests/drill/kubernetes need, Debian's qemu-system-x86,
qemu-utils and xfsprogs, and conda-forge's kubernetes-node, coredns and docker-compose 2.
"""

import shutil

import pytest

# Options of a Java producer that leave the guest time for its other work.
SLOW_SENDS = {"pause": 300, "timeout": 15_000}


def needs(*programs):
    """Return the marks of a module whose tests run qemu and these programs."""
    missing = [n for n in ("qemu-system-x86_64", "qemu-img", *programs) if not shutil.which(n)]
    skip = pytest.mark.skipif(bool(missing), reason=f"needs {', '.join(missing)}")
    return [pytest.mark.slow, pytest.mark.timeout(7200), skip]
