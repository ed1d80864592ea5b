# Substitutes for the official images in compose.yaml, from Debian's packages; `--target` names one. They have the paths of the
# official images, and take those of their documented settings that our Compose files use.
ARG BASE_IMAGE=debian:trixie-slim

# One installation for all, because four would take four times as long.
FROM ${BASE_IMAGE} AS base
ENV DEBIAN_FRONTEND=noninteractive LANG=C.UTF-8
# Packages must not start servers while they are installed. Writing each file to disk immediately would take longer than the rest.
RUN printf '#!/bin/sh\nexit 101\n' > /usr/sbin/policy-rc.d && chmod 755 /usr/sbin/policy-rc.d \
 && echo force-unsafe-io > /etc/dpkg/dpkg.cfg.d/fast && mkdir -p /usr/share/man/man1 /usr/share/man/man7 \
 && apt-get update \
 && apt-get install --yes --no-install-recommends zookeeper liblogback-java rabbitmq-server postgresql redis-server \
 && rm -rf /var/lib/apt/lists/* /var/cache/apt/*
COPY *.sh /usr/local/bin/

FROM base AS postgres
ENV PGDATA=/var/lib/postgresql/data
RUN install -d -o postgres -g postgres -m 700 $PGDATA
USER postgres
# SIGTERM would wait for every client.
STOPSIGNAL SIGINT
CMD ["postgres.sh"]

FROM base AS rabbitmq
ENV HOME=/var/lib/rabbitmq RABBITMQ_LOGS=-
RUN echo '[rabbitmq_management,rabbitmq_prometheus].' > /etc/rabbitmq/enabled_plugins
USER rabbitmq
CMD ["/usr/lib/rabbitmq/bin/rabbitmq-server"]

FROM base AS zookeeper
RUN install -d -o zookeeper -g zookeeper /conf /data /datalog
USER zookeeper
CMD ["zookeeper.sh"]

FROM base AS redis
RUN install -d -o redis -g redis /data
USER redis
WORKDIR /data
CMD ["redis-server", "--protected-mode", "no"]
