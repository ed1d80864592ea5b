# Overlay on compose.yaml for `make cluster-test`: three servers of RabbitMQ and of ZooKeeper, two shards, and a target that logs
# every call. Paths are relative to compose.yaml.

x-health: &health
  interval: 5s
  timeout: 10s
  retries: 3
  start_period: 5m

x-settings: &settings
  TOCSIN_DATABASE_URL: 0-511=postgresql://tocsin:tocsin@postgres/tocsin,512-1023=postgresql://tocsin:tocsin@postgres-2/tocsin
  TOCSIN_BROKER_URL: amqp://tocsin:tocsin@rabbitmq//;amqp://tocsin:tocsin@rabbitmq-2//;amqp://tocsin:tocsin@rabbitmq-3//
  TOCSIN_COORDINATOR: zookeeper://zookeeper:2181,zookeeper-2:2181,zookeeper-3:2181/tocsin
  TOCSIN_ZOOKEEPER_AUTH: tocsin:tocsin
  TOCSIN_SIGNING_KEY: this-key-is-for-development-only
  TOCSIN_HTTP_ALLOW: samples,witness

x-tocsin: &tocsin
  environment: *settings
  # A queue that is declared before the cluster is complete has fewer replicas.
  depends_on:
    rabbitmq-2: {condition: service_healthy}
    rabbitmq-3: {condition: service_healthy}

x-rabbitmq-settings: &rabbitmq-settings
  RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS: -setcookie tocsin +S 2:2 +sbwt none

x-rabbitmq: &rabbitmq
  image: ${RABBITMQ_IMAGE:-rabbitmq:4.2-management}
  environment: *rabbitmq-settings
  volumes: [./ops/cluster/rabbitmq.conf:/etc/rabbitmq/rabbitmq.conf:ro]
  healthcheck: {<<: *health, test: [CMD, bash, -c, ": </dev/tcp/127.0.0.1/5672"]}

x-zookeeper-settings: &zookeeper-settings
  ZOO_ADMINSERVER_ENABLED: "false"
  JVMFLAGS: -Xmx128m

x-zookeeper: &zookeeper
  image: ${ZOOKEEPER_IMAGE:-zookeeper:3.9}
  volumes: [./compose/logback.xml:/conf/logback.xml:ro]
  healthcheck:
    <<: *health
    test: [CMD, bash, -c, "exec 3<>/dev/tcp/127.0.0.1/2181 && printf srvr >&3 && grep -q ^Mode <&3"]

services:
  postgres-2:
    image: ${POSTGRES_IMAGE:-postgres:17}
    environment: {POSTGRES_USER: tocsin, POSTGRES_PASSWORD: tocsin}
    shm_size: 128m
    healthcheck: {<<: *health, test: [CMD, pg_isready, --quiet, --host=127.0.0.1, --username=tocsin]}

  rabbitmq:
    environment: *rabbitmq-settings
    volumes: [./ops/cluster/rabbitmq.conf:/etc/rabbitmq/rabbitmq.conf:ro]
  rabbitmq-2: {<<: *rabbitmq, hostname: rabbitmq-2}
  rabbitmq-3: {<<: *rabbitmq, hostname: rabbitmq-3}

  zookeeper:
    environment:
      <<: *zookeeper-settings
      ZOO_MY_ID: "1"
      ZOO_SERVERS: &ensemble >-
        server.1=zookeeper:2888:3888;2181 server.2=zookeeper-2:2888:3888;2181 server.3=zookeeper-3:2888:3888;2181
  zookeeper-2:
    <<: *zookeeper
    environment: {<<: *zookeeper-settings, ZOO_MY_ID: "2", ZOO_SERVERS: *ensemble}
  zookeeper-3:
    <<: *zookeeper
    environment: {<<: *zookeeper-settings, ZOO_MY_ID: "3", ZOO_SERVERS: *ensemble}

  api:
    environment: *settings
    depends_on:
      postgres-2: {condition: service_healthy}
  node-1: *tocsin
  node-2: *tocsin
  worker:
    <<: *tocsin
    environment: {<<: *settings, TOCSIN_WORKFLOWS: "sample_workflows,flows", CHAOS_WITNESS: "http://witness:8080"}
    volumes: [./ops/chaos/flows.py:/samples/flows.py:ro]
  worker-docker: *tocsin
  flower: *tocsin

  witness:
    image: tocsin:dev
    pull_policy: never
    command: [python, /witness/witness.py, /tmp/calls.jsonl]
    init: true
    environment: *settings
    depends_on: [api]
    volumes:
      - ./ops/cluster/shop.py:/witness/shop.py:ro
      - ./ops/cluster/witness.py:/witness/witness.py:ro
      - ./tests/support/receiver_server.py:/witness/receiver_server.py:ro
    healthcheck: {<<: *health, test: [CMD, healthy.py, "http://127.0.0.1:8080/control/wait?beyond=-1&timeout=1"]}
