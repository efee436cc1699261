# Adds a relay to compose.yaml: classic clients then need only 127.0.0.1:8090; docs/relay.md.
#   docker compose -f deploy/container/compose.yaml -f deploy/container/compose.relay.yaml up --build --detach --wait
# If clients reach that port under another address, write RELAY_ADDRESS=HOST:PORT into the file .env.
# For Java up to 4.5.0, add compose.relay-vip.yaml too.
services:
  relay:
    image: ledgermq
    pull_policy: never
    depends_on: [network]
    environment:
      NAMESRV_ADDR: "127.0.0.1:9876"
      LEDGERMQ_LOOPBACK_HOSTS: "namesrv.:9876 network.:10917 n0.:10911 n1.:10921 n2.:10931"
      RELAY_ADDRESS: "${RELAY_ADDRESS:-}"
    ports: ["${HOST_IP:-127.0.0.1}:${RELAY_PORT:-8090}:${RELAY_PORT:-8090}"]
    restart: unless-stopped
    command:
      - sh
      - -c
      - |
        host=${HOST_IP:-127.0.0.1}
        exec mqproxy --remoting-port ${RELAY_PORT:-8090} --remoting-address "$${RELAY_ADDRESS:-$$host}"
