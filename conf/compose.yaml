# One meshcron agent for this machine (docs/containers.md). In this directory:
#   docker compose up -d --build
services:
  meshcron:
    build:
      context: ..
      dockerfile: conf/Dockerfile
    image: meshcron
    container_name: meshcron
    # Agents find each other by multicast, which does not leave a container network.
    network_mode: host
    restart: unless-stopped
    environment:
      # Fill in your time zone, such as Europe/Berlin. Do not mount /etc/localtime: that overwrites the image's UTC.
      TZ: UTC
    # For jobs in other containers, enable these two lines and the socket below.
    # WARNING: they give root on the host to the agent, its jobs, and everyone who can change a job.
    # pid: host
    # cap_add: [SYS_PTRACE]
    volumes:
      - meshcron-data:/var/lib/meshcron
      - meshcron-config:/etc/meshcron
      # - /var/run/docker.sock:/var/run/docker.sock
      # Jobs and --pipe-to run inside this container. Mount the directories that they need, at the same path:
      # - /var/backups:/var/backups
      # - /srv:/srv:ro

volumes:
  meshcron-data:
  meshcron-config:
