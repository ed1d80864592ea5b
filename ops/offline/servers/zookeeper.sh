#!/bin/bash
# ZooKeeper with the variables of the official image, and their defaults.
set -euo pipefail
echo "${ZOO_MY_ID:-1}" > /data/myid
read -ra servers <<< "${ZOO_SERVERS:-server.1=localhost:2888:3888;2181}"
read -ra flags <<< "${JVMFLAGS:-}"
printf '%s\n' dataDir=/data dataLogDir=/datalog tickTime=2000 initLimit=5 syncLimit=2 \
  "admin.enableServer=${ZOO_ADMINSERVER_ENABLED:-true}" "autopurge.purgeInterval=${ZOO_AUTOPURGE_PURGEINTERVAL:-0}" \
  "${servers[@]}" > /conf/zoo.cfg
jars=/usr/share/java
exec java "${flags[@]}" -XX:+UseSerialGC -XX:TieredStopAtLevel=1 \
  -cp "/conf:$jars/logback-classic.jar:$jars/logback-core.jar:$jars/zookeeper.jar" \
  org.apache.zookeeper.server.quorum.QuorumPeerMain /conf/zoo.cfg
