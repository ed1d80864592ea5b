#!/bin/sh
# Read Flower's options from files (FLOWER_BASIC_AUTH_FILE), which Flower cannot do itself, then execute the command.
set -eu
for name in $(env | sed -n 's/^\(FLOWER_[A-Z0-9_]*\)_FILE=.*/\1/p'); do
  file=$(printenv "${name}_FILE")
  [ -r "$file" ] || { echo "entrypoint: ${name}_FILE: cannot read $file" >&2; exit 7; }
  value=$(cat "$file")
  export "$name=$value"
  unset "${name}_FILE"
done
exec "$@"
