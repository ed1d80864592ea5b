name: container
owner: examples
description: Runs a container every minute.
schedule:
  every: 1m
task:
  docker:
    image: tocsin:dev # this image needs no registry
    pull: never
    command: [echo, hello from a container]
timeout: 1m
