# tocsin for development: `docker compose up`. docs/start/compose.md explains how your own code joins.
#
# There is no authentication and the passwords are public, so all ports are published on loopback only.
# Compose 1.29, which Debian 12 ships, reads this file too.

x-logging: &logging
  driver: json-file
  options: {max-size: 10m, max-file: "2"}

x-health: &health
  interval: 5s
  timeout: 10s
  retries: 3
  start_period: 5m

x-settings: &settings
  TOCSIN_DATABASE_URL: postgresql://tocsin:tocsin@postgres/tocsin
  TOCSIN_BROKER_URL: amqp://tocsin:tocsin@rabbitmq//
  TOCSIN_COORDINATOR: zookeeper://zookeeper:2181/tocsin
  TOCSIN_API_URL: http://api:7420
  TOCSIN_API_PUBLIC_URL: ${TOCSIN_API_PUBLIC_URL:-http://api:7420}
  TOCSIN_AUTH: "off"
  TOCSIN_SECRET_KEY: this-key-is-for-development-only
  TOCSIN_HTTP_ALLOW: host.docker.internal,samples,${TOCSIN_HTTP_ALLOW:-}
  TOCSIN_METRICS: ":9464"
  TOCSIN_API_DRAIN: "0"
  TOCSIN_DRAIN_TIMEOUT: "5"
  TOCSIN_TRACES: ${TOCSIN_TRACES:-}
  TOCSIN_TRACES_RATIO: ${TOCSIN_TRACES_RATIO:-0.01}

x-app-settings: &app-settings
  <<: *settings
  PYTHONPATH: /mnt/app:/samples
  PYTHONHASHSEED: "0" # sets in workflows then have the same order in all workers
  TOCSIN_WORKFLOWS: sample_workflows,${TOCSIN_WORKFLOWS:-}
  TOCSIN_CELERY_APP: ${TOCSIN_CELERY_APP:-}
  CELERY_BROKER_URL: amqp://tocsin:tocsin@rabbitmq//
  CELERY_RESULT_BACKEND: redis://redis
  DJANGO_SETTINGS_MODULE: # passed on only if it is set

x-tocsin: &tocsin
  image: tocsin:dev
  pull_policy: never # the service `api` builds it
  environment: *settings
  extra_hosts: ["host.docker.internal:host-gateway"]
  depends_on: &servers
    api: {condition: service_healthy}
    rabbitmq: {condition: service_healthy}
    zookeeper: {condition: service_healthy}
  healthcheck: {<<: *health, test: [CMD, healthy.py, "http://127.0.0.1:9464/readyz"]}
  read_only: true
  tmpfs: [/tmp]
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  logging: *logging

# APP_IMAGE can be any image with tocsin, so these services use neither its entry point nor its /app.
x-app: &app
  <<: *tocsin
  image: ${APP_IMAGE:-tocsin:dev}
  environment: *app-settings
  entrypoint: []
  working_dir: /mnt/app
  healthcheck: {<<: *health, test: [CMD, python3, -S, /mnt/healthy.py, "http://127.0.0.1:9464/readyz"]}
  volumes:
    - ${APP_DIR:-./examples}:/mnt/app:ro
    - ./compose/tocsin/healthy.py:/mnt/healthy.py:ro
    - ./examples/sample_workflows.py:/samples/sample_workflows.py:ro

services:
  postgres:
    image: ${POSTGRES_IMAGE:-postgres:17}
    environment: {POSTGRES_USER: tocsin, POSTGRES_PASSWORD: tocsin}
    volumes: [postgres:/var/lib/postgresql/data]
    ports: ["127.0.0.1:${POSTGRES_PORT:-5432}:5432"]
    shm_size: 128m
    # Over TCP, because the server that creates the database listens only on its socket.
    healthcheck: {<<: *health, test: [CMD, pg_isready, --quiet, --host=127.0.0.1, --username=tocsin]}
    logging: *logging

  rabbitmq:
    image: ${RABBITMQ_IMAGE:-rabbitmq:4.2-management}
    hostname: rabbitmq # the data belongs to this name
    volumes: [rabbitmq:/var/lib/rabbitmq, ./compose/rabbitmq.conf:/etc/rabbitmq/rabbitmq.conf:ro]
    ports: ["127.0.0.1:${RABBITMQ_PORT:-5672}:5672", "127.0.0.1:${RABBITMQ_UI_PORT:-15672}:15672"]
    # The port opens at the end of the boot. RabbitMQ's own tools would start an Erlang VM for each check.
    healthcheck: {<<: *health, test: [CMD, bash, -c, ": </dev/tcp/127.0.0.1/5672"]}
    logging: *logging

  zookeeper:
    image: ${ZOOKEEPER_IMAGE:-zookeeper:3.9}
    environment: {ZOO_ADMINSERVER_ENABLED: "false", ZOO_AUTOPURGE_PURGEINTERVAL: "1", JVMFLAGS: -Xmx128m}
    volumes: [zookeeper:/data, zookeeper-log:/datalog, ./compose/logback.xml:/conf/logback.xml:ro]
    ports: ["127.0.0.1:${ZOOKEEPER_PORT:-2181}:2181"]
    healthcheck:
      <<: *health
      test: [CMD, bash, -c, "exec 3<>/dev/tcp/127.0.0.1/2181 && printf srvr >&3 && grep -q ^Mode <&3"]
    logging: *logging

  # For the results of your Celery tasks; tocsin stores nothing here.
  redis:
    image: ${REDIS_IMAGE:-redis:7.4}
    volumes: [redis:/data]
    ports: ["127.0.0.1:${REDIS_PORT:-6379}:6379"]
    healthcheck: {<<: *health, test: [CMD, redis-cli, ping]}
    logging: *logging

  api:
    <<: *tocsin
    build:
      context: .
      args: {BASE_IMAGE: "${BASE_IMAGE:-python:3.15-slim}"}
    pull_policy: build
    command: [sh, -c, "tocsin db upgrade && exec tocsin api --host 0.0.0.0"]
    depends_on:
      postgres: {condition: service_healthy}
    ports: ["127.0.0.1:${API_PORT:-7420}:7420"]
    healthcheck: {<<: *health, test: [CMD, healthy.py, "http://127.0.0.1:7420/readyz"]}

  node-1:
    <<: *tocsin
    hostname: node-1
    command: [tocsin, beat]

  node-2:
    <<: *tocsin
    hostname: node-2
    command: [tocsin, beat]

  # Executes HTTP jobs and workflows, and sends Celery tasks.
  worker:
    <<: *app
    hostname: worker
    command: [tocsin, worker]

  # Executes container jobs. The engine's socket is equivalent to root, so this worker does not get your code.
  worker-docker:
    <<: *tocsin
    hostname: worker-docker
    command: [tocsin, worker]
    user: root # the owner of the socket; its group differs between machines
    environment: {<<: *settings, TOCSIN_DOCKER_URL: "unix:///var/run/docker.sock"}
    volumes: ["${DOCKER_SOCKET:-/var/run/docker.sock}:/var/run/docker.sock"]

  # Your Celery app: its worker, and a beat for its `beat_schedule`. Idle without TOCSIN_CELERY_APP.
  celery:
    <<: *app
    hostname: celery
    depends_on: {<<: *servers, redis: {condition: service_healthy}}
    init: true
    command:
      - sh
      - -c
      - |
        [ -n "$$TOCSIN_CELERY_APP" ] || exec sleep infinity
        exec celery --app "$$TOCSIN_CELERY_APP" worker --concurrency 2 --task-events --loglevel INFO \
          --beat --scheduler "${CELERY_SCHEDULER:-beatshard.Scheduler}"
    healthcheck:
      <<: *health
      test: [CMD-SHELL, '[ -z "$$TOCSIN_CELERY_APP" ] || python3 -S /mnt/healthy.py http://127.0.0.1:9464/readyz']

  flower:
    <<: *tocsin
    command: [celery, --app, tocsin_tasks, flower, --address=0.0.0.0, --max-tasks=20000]
    environment:
      <<: *settings
      FLOWER_READ_ONLY: "True"
      FLOWER_UNAUTHENTICATED_API: "true"
      FLOWER_TASKS_COLUMNS: name,uuid,state,kwargs,received,runtime,worker
    ports: ["127.0.0.1:${FLOWER_PORT:-5555}:5555"]
    healthcheck: {<<: *health, test: [CMD, healthy.py, "http://127.0.0.1:5555/healthcheck"]}

  # Creates the sample jobs, serves their target, and prints the addresses.
  samples:
    <<: *tocsin
    init: true
    command: [python, /samples/samples.py, "samples:8080", "${API_PORT:-7420}", "${FLOWER_PORT:-5555}"]
    volumes: [./compose/samples:/samples:ro]
    depends_on:
      node-1: {condition: service_healthy}
      node-2: {condition: service_healthy}
      worker-docker: {condition: service_healthy}
      flower: {condition: service_healthy}
    healthcheck: {<<: *health, test: [CMD, healthy.py, "http://samples:8080/hello"]}

  prometheus:
    image: ${PROMETHEUS_IMAGE:-prom/prometheus:v3.5.0}
    profiles: [monitoring]
    volumes: [./compose/prometheus:/etc/prometheus:ro, ./ops/prometheus:/etc/tocsin:ro]
    ports: ["127.0.0.1:${PROMETHEUS_PORT:-9090}:9090"]
    logging: *logging

  grafana:
    image: ${GRAFANA_IMAGE:-grafana/grafana-oss:11.6.0}
    profiles: [monitoring]
    environment: {GF_AUTH_ANONYMOUS_ENABLED: "true", GF_ANALYTICS_REPORTING_ENABLED: "false"}
    volumes: [./compose/grafana:/etc/grafana/provisioning:ro, ./ops/grafana:/var/lib/tocsin:ro]
    ports: ["127.0.0.1:${GRAFANA_PORT:-3000}:3000"]
    logging: *logging

volumes:
  postgres:
  rabbitmq:
  zookeeper:
  zookeeper-log:
  redis:
