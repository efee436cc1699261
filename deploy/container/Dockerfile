# A name server, a broker, mqproxy or the tools, by the command; docs/containers.md.
#   docker build -t ledgermq -f deploy/container/Dockerfile .
ARG BASE=docker.io/library/python:3.14-slim-trixie

FROM ${BASE} AS build
RUN apt-get update \
    && apt-get install -y --no-install-recommends gcc libc6-dev zlib1g-dev
COPY . /src
# Debug symbols are a large part of the compiled modules.
# Only `ledgermq init`, which prepares machines with systemd, needs cryptography.
RUN python3 -m venv /opt/ledgermq \
    && /opt/ledgermq/bin/pip install --no-cache-dir "/src[dashboard,lz4,s3]" \
    && /opt/ledgermq/bin/pip uninstall -y pip cryptography cffi pycparser \
    && find /opt/ledgermq -name '*.so' -exec strip --strip-debug {} +

FROM ${BASE}
# openssl creates the default certificate of mqproxy. The S3 client needs CA certificates, even for HTTP.
RUN apt-get update \
    && apt-get install -y --no-install-recommends ca-certificates openssl \
    && rm -rf /var/lib/apt/lists/* /var/cache/apt/*
COPY --from=build /opt/ledgermq /opt/ledgermq
ENV PATH=/opt/ledgermq/bin:$PATH

# The log goes to `docker logs`; with another ROCKETMQ_LOG_HOME, to files there.
ENV ROCKETMQ_LOG_HOME=/opt/ledgermq/log
RUN mkdir "$ROCKETMQ_LOG_HOME" \
    && for program in broker namesrv proxy dashboard; do \
        ln -s /dev/stdout "$ROCKETMQ_LOG_HOME/$program.log"; \
    done

# User, folders and the command `sh mqbroker` are those of the image apache/rocketmq. Any other uid works too: Docker and
# OpenShift give it the group 0, but no home.
ENV ROCKETMQ_HOME=/home/rocketmq HOME=/home/rocketmq
WORKDIR /home/rocketmq/bin
RUN useradd --uid 3000 --no-create-home rocketmq \
    && for program in mqnamesrv mqbroker mqproxy mqadmin mqshutdown; do \
        printf '#!/bin/sh\nexec /opt/ledgermq/bin/%s "$@"\n' "$program" >"$program"; \
    done \
    && chmod +x mq* \
    && mkdir ../store ../namesrv ../logs ../run \
    && chown -R 3000:0 "$HOME" \
    && chmod -R g=u "$HOME" \
    && chmod o= ../store
# A published port comes from another address than the container's. Publish it only where strangers cannot reach it.
ENV BIND_ADDRESS=0.0.0.0
# A number, because Kubernetes cannot check runAsNonRoot for a name.
USER 3000
VOLUME /home/rocketmq/store

# Each container has its own /dev/shm, which is writable with --read-only too, and empty after a restart.
ENV LEDGERMQ_PROBE_DIR=/dev/shm
COPY deploy/container/healthcheck /opt/ledgermq/healthcheck
HEALTHCHECK --interval=30s --timeout=10s --start-period=5m CMD ["bash", "/opt/ledgermq/healthcheck"]
CMD ["mqbroker", "-h"]
