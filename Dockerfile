# One image for every role: API, node, worker, migrations and Flower.
#
# `make image` also packs it with ops/offline/pack.py. That changes the files' times, so compiled modules must not depend on them.
ARG BASE_IMAGE=python:3.15-slim
ARG COMPILE="env PYTHONHASHSEED=0 python3 -m compileall -q --invalidation-mode unchecked-hash"

FROM ${BASE_IMAGE} AS runtime
ARG COMPILE
RUN useradd --system --uid 7420 --user-group --no-create-home --home-dir /nonexistent tocsin \
 && library=$(python3 -c 'import sysconfig; print(sysconfig.get_path("stdlib"))') \
 && rm -rf "$library"/site-packages/pip* /usr/local/bin/pip* \
 && find "$library" -name __pycache__ -prune -exec rm -r {} + \
 && $COMPILE -f "$library"
ENV PATH=/opt/tocsin/bin:$PATH PYTHONUNBUFFERED=1 PYTHONDONTWRITEBYTECODE=1

FROM runtime AS build
ARG COMPILE
ENV PIP_CERT=/etc/ssl/certs/ca-certificates.crt PIP_NO_CACHE_DIR=1 PIP_DISABLE_PIP_VERSION_CHECK=1
# Only this stage trusts the *.crt in that folder, for a proxy that inspects TLS.
COPY compose/tocsin /usr/local/share/ca-certificates
# pip stays in the environment, so that an image built on this one can add workflow code.
RUN update-ca-certificates \
 && python3 -m venv /opt/tocsin \
 && pip install --force-reinstall --no-compile pip==26.3.1

# The dependencies have their own layer, so that a change of the source rebuilds in seconds.
COPY constraints.txt /opt/tocsin/
COPY pyproject.toml /src/
RUN python -c 'import tomllib; p = tomllib.load(open("/src/pyproject.toml", "rb"))["project"]; \
print(*p["dependencies"], *p["optional-dependencies"]["otel"], "flower", sep="\n")' > /tmp/requirements.txt \
 && pip install --no-compile --constraint /opt/tocsin/constraints.txt --requirement /tmp/requirements.txt \
 && $COMPILE -x /site-packages/pip/ /opt/tocsin/lib
COPY . /src
RUN pip install --no-compile --no-deps /src \
 && $COMPILE /opt/tocsin/lib/*/site-packages/tocsin* /opt/tocsin/lib/*/site-packages/beatshard \
 && install /src/compose/tocsin/entrypoint.sh /src/compose/tocsin/healthy.py /opt/tocsin/bin/

FROM runtime
COPY --from=build /opt/tocsin /opt/tocsin
USER tocsin
ENTRYPOINT ["entrypoint.sh"]
CMD ["tocsin", "--help"]
