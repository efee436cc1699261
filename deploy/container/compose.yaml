# A name server, a group of three and mqproxy on one machine; docs/containers.md.
#   docker compose -f deploy/container/compose.yaml up --build --detach --wait
# Only programs of this machine reach it, at localhost:9876, gRPC clients at localhost:8081. For others, write the line
# HOST_IP=192.168.0.11, with the address of this machine, into a file .env beside this one.
name: ledgermq

x-server: &server
  image: ledgermq
  # The service `network` builds it.
  pull_policy: never
  network_mode: service:network
  depends_on: [network]
  environment: &environment {NAMESRV_ADDR: "127.0.0.1:9876"}
  restart: unless-stopped
  # Time to transfer leadership and to flush.
  stop_grace_period: 1m

x-broker: &broker
  <<: *server
  # Clients connect to brokerIP1:listenPort, so a broker listens on the port that is published.
  command:
    - sh
    - -c
    - |
      cat >broker.conf <<END
      brokerClusterName=RaftCluster
      brokerIP1=${HOST_IP:-127.0.0.1}
      listenPort=$$PORT
      groupAddress=${HOST_IP:-127.0.0.1}:10917
      groupAddressSocketDir=/home/rocketmq/run
      flushDiskType=SYNC_FLUSH
      diskSpaceEnoughFreeBytes=6442450944
      enableDLegerCommitLog=true
      dLegerGroup=RaftNode00
      dLegerPeers=n0-127.0.0.1:10913;n1-127.0.0.1:10923;n2-127.0.0.1:10933
      dLegerSelfId=$$NODE
      END
      exec mqbroker -c broker.conf

services:
  # All servers share this container's network, so that the brokers can share the socket of the group address.
  network:
    image: ledgermq
    build:
      context: ../..
      dockerfile: deploy/container/Dockerfile
    command: [sleep, infinity]
    stop_signal: SIGKILL
    healthcheck: {disable: true}
    restart: unless-stopped
    ports:
      - "${HOST_IP:-127.0.0.1}:9876:9876"
      - "${HOST_IP:-127.0.0.1}:${PROXY_PORT:-8081}:${PROXY_PORT:-8081}"
      # n0, the group address, n1 and n2. Old Java clients use each port - 2.
      - "${HOST_IP:-127.0.0.1}:10911:10911"
      - "${HOST_IP:-127.0.0.1}:10909:10909"
      - "${HOST_IP:-127.0.0.1}:10917:10917"
      - "${HOST_IP:-127.0.0.1}:10915:10915"
      - "${HOST_IP:-127.0.0.1}:10921:10921"
      - "${HOST_IP:-127.0.0.1}:10919:10919"
      - "${HOST_IP:-127.0.0.1}:10931:10931"
      - "${HOST_IP:-127.0.0.1}:10929:10929"
  namesrv:
    <<: *server
    command: [mqnamesrv]
    volumes: ["namesrv:/home/rocketmq/namesrv"]
  n0:
    <<: *broker
    environment: {<<: *environment, NODE: n0, PORT: "10911"}
    volumes: ["n0:/home/rocketmq/store", "sockets:/home/rocketmq/run"]
  n1:
    <<: *broker
    environment: {<<: *environment, NODE: n1, PORT: "10921"}
    volumes: ["n1:/home/rocketmq/store", "sockets:/home/rocketmq/run"]
  n2:
    <<: *broker
    environment: {<<: *environment, NODE: n2, PORT: "10931"}
    volumes: ["n2:/home/rocketmq/store", "sockets:/home/rocketmq/run"]
  proxy:
    <<: *server
    command:
      - sh
      - -c
      - |
        cat >proxy.conf <<END
        grpcServerPort=${PROXY_PORT:-8081}
        rocketMQClusterName=RaftCluster
        END
        exec mqproxy -c proxy.conf
  # It has no login, so it listens only on the loopback address of this machine.
  dashboard:
    <<: *server
    profiles: [dashboard]
    network_mode: host
    depends_on: []
    command: [ledgermq, dashboard, -n, "${HOST_IP:-127.0.0.1}:9876", -p, "${DASHBOARD_PORT:-8080}"]
    healthcheck:
      test: [CMD, bash, -c, "</dev/tcp/127.0.0.1/${DASHBOARD_PORT:-8080}"]
      interval: 10s
      start_period: 1m

volumes:
  namesrv:
  n0:
  n1:
  n2:
  sockets:
