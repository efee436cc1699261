"""The guest's disks: its system, images, files and empty volumes."""

import shutil
import tempfile
from contextlib import contextmanager
from pathlib import Path

from tests.interop.jvm import cache_folder, locked
from tests.support import podman, releases
from tests.support.podman import output

# The image of the last release.
OLD_IMAGE = "docker.io/library/ledgermq:old"
SYSTEM_IMAGE = "localhost/guest"


@contextmanager
def files_of(image):
    """Yield the root folder of a copy of an image."""
    container = output("buildah", "from", "--pull-never", image).strip()
    try:
        yield Path(output("buildah", "mount", container).strip())
    finally:
        output("buildah", "rm", container)


def system():
    """Return the folder with the guest's `vmlinuz`, `initrd` and `root` disk."""
    options = "--quiet", "--isolation=chroot", "--pull-never", "--layers", f"--tag={SYSTEM_IMAGE}"
    built = output("buildah", "build", *options, Path(__file__).parent, timeout_s=1800)
    folder = cache_folder() / f"guest-{built.split()[-1][:12]}"
    with locked(folder):
        if not (folder / "vmlinuz").exists():
            folder.mkdir(exist_ok=True)
            with files_of(SYSTEM_IMAGE) as root:
                with_files(folder / "root", root)
                for name in ("initrd", "vmlinuz"):
                    shutil.copy(root / "boot" / name, folder)
    return folder


def build_old_image():
    with tempfile.TemporaryDirectory() as sources:
        releases.extract(releases.RELEASES[-1], Path(sources))
        podman.build(Path(sources), OLD_IMAGE)


def with_images(path, *images):
    """Write a disk that is the archive of `docker save`."""
    output("podman", "save", "--multi-image-archive", "--output", path, *images)
    return path


def with_files(path, folder):
    output("mkfs.ext4", "-qF", "-E", "lazy_itable_init=0", "-d", folder, path, "20G")
    return path


def empty(path, file_system="ext4"):
    """Write a disk that loses new blocks in a power cut, unless they were flushed.

    qemu keeps the table of a qcow2 file's blocks in memory until the guest flushes.
    """
    disk = path.with_suffix(".qcow2")
    options = ["-E", "lazy_itable_init=0", "-N", "65536"] if file_system == "ext4" else []
    output("truncate", "--size=20G", path)
    output(f"mkfs.{file_system}", "-q", *options, path)
    output("qemu-img", "convert", "-f", "raw", "-O", "qcow2", "-o", "cluster_size=4096", path, disk)
    path.unlink()
    return disk
