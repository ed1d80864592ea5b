"""nginx on loopback with its default buffers."""

from __future__ import annotations

import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.support.ports import reserve_port
from tests.support.processes import Process
from tests.support.services import NGINX

_CONFIGURATION = """
daemon off;
master_process off;
pid pid;
error_log stderr debug;
events {{}}
http {{
    access_log off;
    error_log stderr error;
    client_body_temp_path .; proxy_temp_path .; fastcgi_temp_path .; uwsgi_temp_path .; scgi_temp_path .;
    server {{
        listen 127.0.0.1:{port};
        location / {{
            proxy_pass http://127.0.0.1:{target};
            proxy_http_version 1.1;
            proxy_buffering off;
            proxy_set_header Host $http_host;
            {directives}
        }}
    }}
}}
"""


@contextmanager
def reverse_proxy(target: int, directives: str = "") -> Iterator[str]:
    """Serve the port `target` through nginx, and yield its URL."""
    port, program = reserve_port(), NGINX.program()
    with tempfile.TemporaryDirectory() as directory:
        Path(directory, "nginx.conf").write_text(
            _CONFIGURATION.format(port=port, target=target, directives=directives)
        )
        with Process([program, "-e", "stderr", "-p", directory, "-c", "nginx.conf"]) as nginx:
            nginx.wait_for_line(r"event method")  # logged after the port is open
            yield f"http://127.0.0.1:{port}"
