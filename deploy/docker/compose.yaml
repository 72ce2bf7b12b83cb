# Three nodes and PostgreSQL on one Docker host. See docs/servers.md for usage.
name: connserver

x-node: &node
  image: connserver
  pull_policy: never             # the image is built here; no registry has it
  configs:
    - source: cluster
      target: /etc/connserver/cluster.toml
  secrets: [cluster, dsn]
  depends_on: [postgres]
  restart: unless-stopped
  stop_grace_period: 60s         # a graceful shutdown takes up to 55 seconds
  mem_limit: 2g

x-settings: &settings
  CS_CLUSTER_SECRET_FILE: /run/secrets/cluster
  CS_DSN_FILE: /run/secrets/dsn

services:
  n1:
    <<: *node
    build:                       # only here, because parallel builds of one image fail
      context: ../..
      dockerfile: deploy/docker/Dockerfile
    environment:
      <<: *settings
      CS_NODE: n1
    ports: ["9000:9000"]
    volumes: ["n1:/var/lib/connserver"]
  n2:
    <<: *node
    environment:
      <<: *settings
      CS_NODE: n2
    ports: ["9001:9000"]
    volumes: ["n2:/var/lib/connserver"]
  n3:
    <<: *node
    environment:
      <<: *settings
      CS_NODE: n3
    ports: ["9002:9000"]
    volumes: ["n3:/var/lib/connserver"]

  postgres:
    image: postgres:18
    environment:
      POSTGRES_USER: connserver
      POSTGRES_PASSWORD_FILE: /run/secrets/postgres
    secrets: [postgres]
    restart: unless-stopped
    volumes: ["postgres:/var/lib/postgresql"]

configs:
  cluster:
    file: cluster.toml

secrets:
  cluster:
    file: secrets/cluster.secret
  dsn:
    file: secrets/dsn
  postgres:
    file: secrets/postgres

volumes:
  n1:
  n2:
  n3:
  postgres:
