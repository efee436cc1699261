# A name server, a group of three and mqproxy on one machine; docs/containers.md.
#   docker compose -f deploy/container/compose.yaml up --build --detach --wait
# Only programs of this machine reach it, at localhost:9876, gRPC clients at localhost:8081. For others, write the line
# HOST_IP=192.168.0.11, with the address of this machine, into a file .env beside this one.
name: ledgermq

x-server: &server
  image: ledgermq
  # The service `network` builds it.
  pull_policy: never
  depends_on: [network]
  environment: &environment
    NAMESRV_ADDR: "127.0.0.1:9876"
    # After a reboot Docker starts containers in any order, so none may use the network of another one. This list leads
    # each port of 127.0.0.1 to its container. With the final dot, a stopped container is not sought in the machine's domain.
    LEDGERMQ_LOOPBACK_HOSTS: >-
      namesrv.:9876 network.:10917 network.:10915
      n0.:10911 n0.:10909 n0.:10913
      n1.:10921 n1.:10919 n1.:10923
      n2.:10931 n2.:10929 n2.:10933
  restart: unless-stopped
  # Time to transfer leadership and to flush.
  stop_grace_period: 1m

x-broker: &broker
  <<: *server
  # Clients connect to brokerIP1:listenPort, so a broker listens on the port that is published. Old Java clients use each port - 2.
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
      groupAddressSocketExternal=true
      diskSpaceEnoughFreeBytes=6442450944
      enableDLegerCommitLog=true
      dLegerGroup=RaftNode00
      dLegerPeers=n0-127.0.0.1:10913;n1-127.0.0.1:10923;n2-127.0.0.1:10933
      dLegerSelfId=$$NODE
      END
      exec mqbroker -c broker.conf

services:
  # It opens the socket of the group address. The leader accepts its connections, so no data passes through this process.
  network:
    image: ledgermq
    build:
      context: ../..
      dockerfile: deploy/container/Dockerfile
    command: [mqaddress, socket, "10917", /home/rocketmq/run]
    healthcheck:
      test: [CMD, test, -S, /home/rocketmq/run/external-10917.sock]
    restart: unless-stopped
    ports: ["${HOST_IP:-127.0.0.1}:10917:10917", "${HOST_IP:-127.0.0.1}:10915:10915"]
    volumes: ["sockets:/home/rocketmq/run"]
  namesrv:
    <<: *server
    command: [mqnamesrv]
    ports: ["${HOST_IP:-127.0.0.1}:9876:9876"]
    volumes: ["namesrv:/home/rocketmq/namesrv"]
  n0:
    <<: *broker
    environment: {<<: *environment, NODE: n0, PORT: "10911"}
    ports: ["${HOST_IP:-127.0.0.1}:10911:10911", "${HOST_IP:-127.0.0.1}:10909:10909"]
    volumes: ["n0:/home/rocketmq/store", "sockets:/home/rocketmq/run"]
  n1:
    <<: *broker
    environment: {<<: *environment, NODE: n1, PORT: "10921"}
    ports: ["${HOST_IP:-127.0.0.1}:10921:10921", "${HOST_IP:-127.0.0.1}:10919:10919"]
    volumes: ["n1:/home/rocketmq/store", "sockets:/home/rocketmq/run"]
  n2:
    <<: *broker
    environment: {<<: *environment, NODE: n2, PORT: "10931"}
    ports: ["${HOST_IP:-127.0.0.1}:10931:10931", "${HOST_IP:-127.0.0.1}:10929:10929"]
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
    ports: ["${HOST_IP:-127.0.0.1}:${PROXY_PORT:-8081}:${PROXY_PORT:-8081}"]
  # It has no login, so it listens only on the loopback address of this machine.
  dashboard:
    <<: *server
    profiles: [dashboard]
    network_mode: host
    depends_on: []
    environment: {NAMESRV_ADDR: "${HOST_IP:-127.0.0.1}:9876"}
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
