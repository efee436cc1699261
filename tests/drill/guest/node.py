"""The guest as the only machine of the control plane."""

import json
import shutil

from tests.drill.guest import disks
from tests.drill.guest.machine import ADDRESS, PATIENCE_S
from tests.drill.kubernetes.control_plane import SERVICE_RANGE, ControlPlane
from tests.support import podman

# They are only copied into the guest.
PROGRAMS = "kubelet", "kube-proxy"
_PODS = "10.244.0.0/24"
_VOLUMES = "vdd", "vde", "vdf"
_PAUSE_IMAGE = "localhost/pause:latest"
_BRIDGE = {
    "cniVersion": "1.0.0", "name": "pods", "type": "bridge", "bridge": "cni0", "hairpinMode": True,
    "isDefaultGateway": True, "ipam": {"type": "host-local", "subnet": _PODS},
}  # fmt: skip
_CONTAINERD = f"""version = 2
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "{_PAUSE_IMAGE}"
disable_apparmor = true
stats_collect_period = 300
cni.bin_dir = "/usr/lib/cni"
[timeouts]
"io.containerd.timeout.task.state" = "20s"
"""
_KUBELET = {
    "kind": "KubeletConfiguration", "apiVersion": "kubelet.config.k8s.io/v1beta1",
    "authentication": {"anonymous": {"enabled": True}, "webhook": {"enabled": False}},
    "authorization": {"mode": "AlwaysAllow"}, "clusterDomain": "cluster.local",
    "runtimeRequestTimeout": "10m", "localStorageCapacityIsolation": False,
}  # fmt: skip
# No name is forwarded.
_COREFILE = """cluster.local {
    kubernetes {
        kubeconfig kubeconfig
        ttl 30
    }
    cache 30
}
. {
    template ANY ANY {
        rcode NXDOMAIN
    }
}
"""


class GuestPlane(ControlPlane):
    def __init__(self, guest, folder):
        super().__init__(guest.hosts, folder)
        self._guest = guest

    def add_machines(self, stack):
        (self.folder / "Corefile").write_text(_COREFILE)
        self._spawn(stack, "coredns")
        for network in (SERVICE_RANGE, _PODS):
            self.output("ip", "route", "add", network, "via", ADDRESS)
        self._boot()
        self._start_node()
        self.create(*map(_volume, _VOLUMES))
        for condition in ("create", "condition=Ready"):
            self.kubectl("wait", f"--for={condition}", "node/guest", f"--timeout={PATIENCE_S}s")

    def _boot(self):
        (programs := self.folder / "programs").mkdir()
        for name in PROGRAMS:
            shutil.copy(shutil.which(name), programs)
        pause = podman.output("buildah", "from", "--pull-never", podman.BASE).strip()
        podman.output("buildah", "config", "--cmd=/bin/sleep infinity", pause)
        podman.output("buildah", "commit", "--rm", pause, _PAUSE_IMAGE)
        images = podman.IMAGE, disks.OLD_IMAGE, _PAUSE_IMAGE
        self._guest.boot(
            disks.with_images(self.folder / "images.raw", *images),
            disks.with_files(self.folder / "programs.raw", programs),
            *(disks.empty(self.folder / name) for name in _VOLUMES),
        )
        shutil.rmtree(programs)

    def _start_node(self):
        guest, kubeconfig = self._guest, self.folder / "kubeconfig"
        for file in (kubeconfig, self.authority.path):
            guest.write(file, file.read_text())
        guest.write("/etc/cni/net.d/pods.conf", json.dumps(_BRIDGE))
        guest.write("/etc/containerd/config.toml", _CONTAINERD)
        guest.write("/kubelet.json", json.dumps(_KUBELET | {"clusterDNS": [self.host]}))
        guest.run(f"""mount /dev/vdc /usr/local/bin
            for disk in {" ".join(_VOLUMES)}; do mount --mkdir /dev/$disk /volumes/$disk; done
            tr -d - </proc/sys/kernel/random/uuid >/etc/machine-id
            modprobe -a overlay br_netfilter veth nf_conntrack
            echo 1 >/proc/sys/net/ipv4/ip_forward
            ip link add cni0 address 02:00:00:00:00:01 type bridge""")
        guest.spawn("containerd", "containerd")
        guest.until("test -S /run/containerd/containerd.sock")
        guest.run("ctr -n k8s.io images import /dev/vdb")
        for name, options in {
            "kubelet": f"--config /kubelet.json --node-ip {ADDRESS} --housekeeping-interval 60s",
            "kube-proxy": f"--proxy-mode iptables --cluster-cidr {_PODS}",
        }.items():
            guest.spawn(name, f"{name} --kubeconfig {kubeconfig} {options}")


def _volume(disk):
    """Return a PersistentVolume that belongs to root and has `lost+found`, as those of clouds."""
    here = {"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "Exists"}]}
    spec = {"capacity": {"storage": "100Gi"}, "accessModes": ["ReadWriteOnce"]}
    spec["local"] = {"path": f"/volumes/{disk}"}
    spec["nodeAffinity"] = {"required": {"nodeSelectorTerms": [here]}}
    metadata = {"name": disk}
    return {"apiVersion": "v1", "kind": "PersistentVolume", "metadata": metadata, "spec": spec}
