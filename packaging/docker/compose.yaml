# Three hosts, each with a meta server and two data nodes. In this directory:
#   (umask 077; printf 'CLUSTER_SECRET=%s\nPASSWORD=%s\n' "$(openssl rand -hex 32)" "$(openssl rand -hex 16)" >.env)
#   docker compose up --build --wait
#   docker compose exec one capstan status
# Any client in the network capstan_default connects to the gateway at redis://capstan:29000. For others, publish that port.
# Cluster clients are redirected to the containers' addresses, so they join that network and connect to one:7000.
name: capstan

x-machine: &machine
  build:
    context: ../..
    dockerfile: packaging/docker/Dockerfile
  command: [machine, "one,two,three", --dir, /data]
  environment:
    CAPSTAN_REQUIREPASS: ${PASSWORD:?set PASSWORD in .env}
    CAPSTAN_SECRET_FILE: /run/secrets/cluster
    # For the subcommands that are run in the container.
    CAPSTAN_META: one:7050,two:7050,three:7050
  networks:
    default:
      # One name for all three containers.
      aliases: [capstan]
  secrets:
    - source: cluster
      uid: "10001"
      gid: "10001"
      mode: 0400
  healthcheck:
    test: [CMD, capstan, status, --check]
    interval: 10s
    timeout: 15s
    start_period: 1m
  restart: unless-stopped
  # Handing primaries over can take 80 s.
  stop_grace_period: 2m

services:
  one:
    <<: *machine
    hostname: one
    volumes: ["one:/data"]
  two:
    <<: *machine
    hostname: two
    volumes: ["two:/data"]
  three:
    <<: *machine
    hostname: three
    volumes: ["three:/data"]

volumes:
  one:
  two:
  three:

secrets:
  cluster:
    environment: CLUSTER_SECRET
