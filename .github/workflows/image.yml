# Builds the image, and runs the Compose cluster with Docker. It publishes nothing.
name: Image

on:
  push:
    branches: [main]
    tags: ["v*"]
  pull_request:
    paths: [deploy/container/**, pyproject.toml, .github/workflows/image.yml]
  workflow_dispatch:

permissions:
  contents: read

jobs:
  smoke:
    strategy:
      fail-fast: false
      matrix:
        # amd64 and arm64.
        os: [ubuntu-latest, ubuntu-24.04-arm]
    runs-on: ${{ matrix.os }}
    timeout-minutes: 30
    env:
      COMPOSE_FILE: deploy/container/compose.yaml
      COMPOSE_PROFILES: dashboard
    steps:
      - uses: actions/checkout@v5
      - run: docker compose up --build --detach --wait
      - run: docker image ls ledgermq
      - name: Send through the group address, and read the message
        run: |
          docker compose exec -T n0 mqadmin updateTopic -b localhost:10917 -t Orders
          docker compose exec -T n0 mqadmin sendMessage -t Orders -p "order 1" | grep SEND_OK
          docker compose exec -T n1 mqadmin consumeMessage -t Orders | grep "order 1"
      - run: curl --fail --silent --show-error --output /dev/null http://localhost:8080
      - if: failure()
        run: docker compose logs
      - run: docker compose down --volumes
