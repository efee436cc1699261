"""The Helm chart on a real control plane, in network namespaces.

conda-forge has the programs: kubernetes-helm, kubernetes-server, kubernetes-client and etcd.
"""

import shutil

import pytest

from tests.support.cluster import ROOT

CHART = ROOT / "deploy/helm/ledgermq"
NO_ACCOUNTS = {"accounts": {"secretName": "none"}}
CONTROL_PLANE = ("etcd", "kube-apiserver", "kube-controller-manager", "kube-scheduler", "kubectl")


def needs(*programs):
    """Return the marks of a module whose tests run helm and these programs."""
    missing = [name for name in ("helm", *programs) if not shutil.which(name)]
    skip = pytest.mark.skipif(bool(missing), reason=f"needs {', '.join(missing)}")
    return [pytest.mark.slow, pytest.mark.timeout(2400), skip]
