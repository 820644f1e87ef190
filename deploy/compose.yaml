# Two active regions and a witness on one machine, each service in its own container:
#
#   deploy/image/build.sh && docker-compose -f deploy/compose.yaml up -d     (or: docker compose)
#
# Clients connect to the router in the north at 127.0.0.1:7401 or in the south at 127.0.0.1:7402
# (MERIDIAN_NORTH_PORT, MERIDIAN_SOUTH_PORT), PostgreSQL clients at 127.0.0.1:5433 or 5434
# (MERIDIAN_NORTH_SQL_PORT, MERIDIAN_SOUTH_SQL_PORT). MERIDIAN_IMAGE and MERIDIAN_CLUSTER select another
# image or another cluster file. Works with Compose v2 and with docker-compose from 1.29 on.
#
# Each region has its own network, and `between` joins the regions. To cut a region off, disconnect
# its containers from `between`. Containers may start in any order: they retry until the
# configuration and the other nodes exist.

x-service: &service
  image: ${MERIDIAN_IMAGE:-meridian:latest}
  # Listen on all addresses: a container that leaves a network and joins it again gets a new
  # address.
  command: ["serve", "--listen", "0.0.0.0:7400"]
  restart: unless-stopped
  stop_grace_period: 30s
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  logging: {driver: json-file, options: {max-size: 10m, max-file: "3"}}
  depends_on: {init-witness: {condition: service_completed_successfully}}
  mem_limit: 512m
  cpus: 1.0

# Creates whatever is missing, and ends. The init containers run one after another, because all
# write to one file.
x-init: &init
  image: ${MERIDIAN_IMAGE:-meridian:latest}
  restart: "no"
  read_only: true
  cap_drop: [ALL]
  network_mode: none
  healthcheck: {disable: true}

services:
  init-north:
    <<: *init
    command: ["init", "--if-needed", "--template", "/template.toml", "--node", "journal-north"]
    volumes:
      - "${MERIDIAN_CLUSTER:-./compose/cluster.toml}:/template.toml:ro"
      - "config:/etc/meridian"
      - "journal-north:/var/lib/meridian"

  init-south:
    <<: *init
    command: ["init", "--if-needed", "--template", "/template.toml", "--node", "journal-south"]
    depends_on: {init-north: {condition: service_completed_successfully}}
    volumes:
      - "${MERIDIAN_CLUSTER:-./compose/cluster.toml}:/template.toml:ro"
      - "config:/etc/meridian"
      - "journal-south:/var/lib/meridian"

  init-witness:
    <<: *init
    command: ["init", "--if-needed", "--template", "/template.toml", "--node", "journal-witness"]
    depends_on: {init-south: {condition: service_completed_successfully}}
    volumes:
      - "${MERIDIAN_CLUSTER:-./compose/cluster.toml}:/template.toml:ro"
      - "config:/etc/meridian"
      - "journal-witness:/var/lib/meridian"

  journal-north:
    <<: *service
    environment: {MERIDIAN_NODE: journal-north}
    networks: [north, between]
    volumes: ["config:/etc/meridian:ro", "journal-north:/var/lib/meridian"]

  adjudicator-north:
    <<: *service
    environment: {MERIDIAN_NODE: adjudicator-north}
    networks: [north, between]
    volumes: ["config:/etc/meridian:ro"]

  storage-north:
    <<: *service
    environment: {MERIDIAN_NODE: storage-north}
    networks: [north, between]
    volumes: ["config:/etc/meridian:ro", "storage-north:/var/lib/meridian", "archive:/var/lib/meridian-archive"]
    mem_limit: 1g

  query-north:
    <<: *service
    environment: {MERIDIAN_NODE: query-north, TMPDIR: /var/lib/meridian}
    networks: [north, between]
    volumes: ["config:/etc/meridian:ro", "/var/lib/meridian"]
    ports: ["127.0.0.1:${MERIDIAN_NORTH_SQL_PORT:-5433}:5433"]

  router-north:
    <<: *service
    environment: {MERIDIAN_NODE: router-north}
    networks: [north, between]
    volumes: ["config:/etc/meridian:ro"]
    ports: ["127.0.0.1:${MERIDIAN_NORTH_PORT:-7401}:7400"]

  journal-south:
    <<: *service
    environment: {MERIDIAN_NODE: journal-south}
    networks: [south, between]
    volumes: ["config:/etc/meridian:ro", "journal-south:/var/lib/meridian"]

  adjudicator-south:
    <<: *service
    environment: {MERIDIAN_NODE: adjudicator-south}
    networks: [south, between]
    volumes: ["config:/etc/meridian:ro"]

  storage-south:
    <<: *service
    environment: {MERIDIAN_NODE: storage-south}
    networks: [south, between]
    volumes: ["config:/etc/meridian:ro", "storage-south:/var/lib/meridian", "archive:/var/lib/meridian-archive"]
    mem_limit: 1g

  query-south:
    <<: *service
    environment: {MERIDIAN_NODE: query-south, TMPDIR: /var/lib/meridian}
    networks: [south, between]
    volumes: ["config:/etc/meridian:ro", "/var/lib/meridian"]
    ports: ["127.0.0.1:${MERIDIAN_SOUTH_SQL_PORT:-5434}:5433"]

  router-south:
    <<: *service
    environment: {MERIDIAN_NODE: router-south}
    networks: [south, between]
    volumes: ["config:/etc/meridian:ro"]
    ports: ["127.0.0.1:${MERIDIAN_SOUTH_PORT:-7402}:7400"]

  journal-witness:
    <<: *service
    environment: {MERIDIAN_NODE: journal-witness}
    networks: [witness, between]
    volumes: ["config:/etc/meridian:ro", "journal-witness:/var/lib/meridian"]

networks:
  north:
  south:
  witness:
  between:

volumes:
  config:
  # Empty until `kv-cli archive start /var/lib/meridian-archive`.
  archive:
  journal-north:
  journal-south:
  journal-witness:
  storage-north:
  storage-south:
