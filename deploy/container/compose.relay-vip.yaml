# Publishes the relay's port minus 2, which Java up to 4.5.0 also dials. Add it after compose.relay.yaml.
# With RELAY_PORT, set RELAY_VIP_PORT too. If that port is taken, the relay does not start.
services:
  relay:
    ports:
      - "${HOST_IP:-127.0.0.1}:${RELAY_VIP_PORT:-8088}:${RELAY_VIP_PORT:-8088}"
