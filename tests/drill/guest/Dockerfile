# The files of the guest. Nothing here starts a server; disks.py turns the result into a disk.
FROM docker.io/library/debian:trixie-slim
RUN printf '#!/bin/sh\nexit 101\n' >/usr/sbin/policy-rc.d && chmod +x /usr/sbin/policy-rc.d \
    && apt-get update \
    && apt-get -o Dpkg::Options::=--force-unsafe-io install -y --no-install-recommends busybox-static conntrack \
        containerd containernetworking-plugins docker-cli docker.io iproute2 iptables kmod runc socat xz-utils \
    && apt-get download $(apt-cache depends linux-image-cloud-amd64 | sed -n 's/.*Depends: //p') \
    && dpkg -x linux-image-*.deb / && rm linux-image-*.deb && apt-get clean
# The initial RAM disk only mounts the root.
WORKDIR /initrd
RUN version=$(ls /usr/lib/modules) && depmod "$version" && mv /boot/vmlinuz-* /boot/vmlinuz \
    && mkdir dev new && cp /usr/bin/busybox . && echo '#!/busybox sh' >init && chmod +x init \
    && for module in $(modprobe -S "$version" -aD virtio_pci virtio_blk ext4 | awk '$1 == "insmod" && !seen[$2]++ {print $2}'); do \
        name=$(basename "$module" .xz) && xz -dc "$module" >"$name" && echo "/busybox insmod /$name" >>init; \
    done \
    && echo '/busybox mount -t devtmpfs dev /dev; /busybox mount -t ext4 /dev/vda /new; exec /busybox switch_root /new /init' >>init \
    && find . | busybox cpio -o -H newc >/boot/initrd
COPY --chmod=755 init.sh /init
