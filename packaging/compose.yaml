# Two federated datacenters of three servers each, to try carrack on one machine. They have no recovery key.
#
#     docker compose --file packaging/compose.yaml up --detach
#     docker compose --file packaging/compose.yaml exec dc2-a carrack status
name: carrack

x-carrack: &carrack
  image: carrack
  pull_policy: never
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]

x-server: &server
  <<: *carrack
  restart: unless-stopped
  stop_grace_period: 30s
  healthcheck:
    test: [CMD, carrack, members, list]
    interval: 5s
    start_period: 60s

x-dc1: &dc1
  <<: *server
  command: [server]
  environment: &dc1-environment
    CARRACK_CONFIG: /etc/carrack/server.toml
    CARRACK_TOKEN: "@/etc/carrack/management-token"
  depends_on:
    dc1-config: {condition: service_completed_successfully}

x-dc2: &dc2
  <<: *server
  command: [server, --join-primary, "@/etc/carrack/federation-token"]
  environment: &dc2-environment
    CARRACK_CONFIG: /etc/carrack/server.toml
    CARRACK_TOKEN: "@/run/dc1/management-token"
  depends_on:
    dc2-token: {condition: service_completed_successfully}

services:
  # Generates the configuration and the secrets on the first start. Every other service waits for it, and so for the image.
  dc1-config:
    <<: *carrack
    build: {context: .., dockerfile: packaging/Containerfile}
    command: [config, init, --datacenter, dc1, --server-address, "dc1-a,dc1-b,dc1-c", --without-recovery]
    volumes: [dc1-config:/etc/carrack]
  dc1-a:
    <<: *dc1
    hostname: dc1-a
    environment: {<<: *dc1-environment, CARRACK_ADVERTISE_ADDRESS: dc1-a}
    volumes: [dc1-a:/var/lib/carrack, dc1-config:/etc/carrack:ro]
  dc1-b:
    <<: *dc1
    hostname: dc1-b
    environment: {<<: *dc1-environment, CARRACK_ADVERTISE_ADDRESS: dc1-b}
    volumes: [dc1-b:/var/lib/carrack, dc1-config:/etc/carrack:ro]
  dc1-c:
    <<: *dc1
    hostname: dc1-c
    environment: {<<: *dc1-environment, CARRACK_ADVERTISE_ADDRESS: dc1-c}
    volumes: [dc1-c:/var/lib/carrack, dc1-config:/etc/carrack:ro]

  dc2-config:
    <<: *carrack
    command: [config, init, --secondary, --datacenter, dc2, --server-address, "dc2-a,dc2-b,dc2-c", --without-recovery]
    volumes: [dc2-config:/etc/carrack]
    depends_on:
      dc1-config: {condition: service_completed_successfully}
  # Creates the federation token on the first start, through the loopback API of dc1-a.
  dc2-token:
    <<: *carrack
    network_mode: service:dc1-a
    command: [federation, token, --datacenter, dc2, --out, /etc/carrack/federation-token]
    environment: {CARRACK_TOKEN: "@/run/dc1/management-token"}
    volumes: [dc2-config:/etc/carrack, dc1-config:/run/dc1:ro]
    depends_on:
      dc1-a: {condition: service_healthy}
      dc2-config: {condition: service_completed_successfully}
  dc2-a:
    <<: *dc2
    hostname: dc2-a
    environment: {<<: *dc2-environment, CARRACK_ADVERTISE_ADDRESS: dc2-a}
    volumes: [dc2-a:/var/lib/carrack, dc2-config:/etc/carrack:ro, dc1-config:/run/dc1:ro]
  dc2-b:
    <<: *dc2
    hostname: dc2-b
    environment: {<<: *dc2-environment, CARRACK_ADVERTISE_ADDRESS: dc2-b}
    volumes: [dc2-b:/var/lib/carrack, dc2-config:/etc/carrack:ro, dc1-config:/run/dc1:ro]
  dc2-c:
    <<: *dc2
    hostname: dc2-c
    environment: {<<: *dc2-environment, CARRACK_ADVERTISE_ADDRESS: dc2-c}
    volumes: [dc2-c:/var/lib/carrack, dc2-config:/etc/carrack:ro, dc1-config:/run/dc1:ro]

volumes:
  dc1-config:
  dc1-a:
  dc1-b:
  dc1-c:
  dc2-config:
  dc2-a:
  dc2-b:
  dc2-c:
