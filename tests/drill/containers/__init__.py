"""The real image: the commands of docs/containers.md, with Docker's client and Podman's engine."""
