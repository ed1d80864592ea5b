# The servers of the development cluster from Debian's packages; `--target` names one. All share one installation, because
# five take five times as long.
ARG BASE_IMAGE=debian:bookworm-slim

FROM ${BASE_IMAGE} AS base
ENV DEBIAN_FRONTEND=noninteractive
# Packages must not start servers of their own while they are installed. Writing each file to disk at once would take
# longer than the rest.
RUN printf '#!/bin/sh\nexit 101\n' > /usr/sbin/policy-rc.d && chmod 755 /usr/sbin/policy-rc.d \
 && echo force-unsafe-io > /etc/dpkg/dpkg.cfg.d/fast && mkdir -p /usr/share/man/man1 /usr/share/man/man7 \
 && apt-get update \
 && apt-get install --yes --no-install-recommends zookeeper rabbitmq-server postgresql redis-server prometheus \
 && rm -rf /var/lib/apt/lists/* /var/cache/apt/*
COPY *.sh /usr/local/bin/

FROM base AS zookeeper
RUN install -d -o zookeeper -g zookeeper /data
USER zookeeper
VOLUME /data
CMD ["zookeeper.sh"]

FROM base AS rabbitmq
RUN install -d -o rabbitmq -g rabbitmq /data
USER rabbitmq
VOLUME /data
CMD ["rabbitmq.sh"]

FROM base AS postgres
RUN install -d -o postgres -g postgres -m 700 /data
USER postgres
VOLUME /data
# SIGINT is Postgres' fast shutdown; SIGTERM would wait for every client.
STOPSIGNAL SIGINT
CMD ["postgres.sh"]

FROM base AS redis
RUN install -d -o redis -g redis /data
USER redis
VOLUME /data
CMD ["redis-server", "--bind", "0.0.0.0", "--protected-mode", "no", "--dir", "/data", "--save", ""]

FROM base AS prometheus
RUN install -d -o prometheus -g prometheus /data
USER prometheus
VOLUME /data
CMD ["prometheus", "--config.file=/etc/prometheus/prometheus.yml", "--storage.tsdb.path=/data", "--storage.tsdb.retention.time=2d"]
