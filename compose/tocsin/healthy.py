#!/opt/tocsin/bin/python -S
"""Health check of a container: `healthy.py URL` exits with 0 if the response has the status 200."""

from __future__ import annotations

import sys
from urllib.request import ProxyHandler, build_opener

TIMEOUT = 5.0  # seconds

if __name__ == "__main__":
    if len(sys.argv) != 2:
        sys.exit("usage: healthy.py URL, such as http://127.0.0.1:9464/readyz")
    try:
        # HTTP_PROXY is meant for jobs: the proxy cannot reach this container's loopback address.
        with build_opener(ProxyHandler({})).open(sys.argv[1], timeout=TIMEOUT) as response:
            sys.exit(response.status != 200)
    except OSError as error:
        sys.exit(f"{sys.argv[1]}: {error}")
