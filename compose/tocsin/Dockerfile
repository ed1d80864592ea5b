# One image for every tocsin role: api, beat, worker, migrations, and Flower beside them.
#
# The wheels come from ./wheelhouse (ops/offline/wheelhouse.sh), so only Debian's packages are fetched during the build.
# ops/offline/pack.py makes the result small and reproducible. It changes the files' times, so compiled modules must not
# depend on them.
ARG BASE_IMAGE=debian:bookworm-slim

FROM ${BASE_IMAGE} AS build
RUN apt-get update && apt-get install --yes --no-install-recommends python3-venv
COPY wheelhouse /wheelhouse
RUN python3 -m venv /opt/tocsin \
 && /opt/tocsin/bin/pip install --no-cache-dir --no-index --no-compile --find-links /wheelhouse 'tocsin[otel]' flower \
 && /opt/tocsin/bin/pip uninstall --yes --quiet pip setuptools

FROM ${BASE_IMAGE}
RUN apt-get update \
 && apt-get install --yes --no-install-recommends python3 \
 && rm -rf /var/lib/apt/lists/* /var/cache/apt/* /usr/share/doc/* /usr/share/locale/* /usr/share/man/* /var/log/* \
 && useradd --system --uid 7420 --user-group --no-create-home --home-dir /nonexistent tocsin
COPY --from=build /opt/tocsin /opt/tocsin
COPY entrypoint.sh healthy.py /opt/tocsin/bin/
RUN find /usr/lib/python3* -name __pycache__ -prune -exec rm -r {} + \
 && PYTHONHASHSEED=0 /opt/tocsin/bin/python -m compileall -q --invalidation-mode unchecked-hash /usr/lib/python3* /opt/tocsin/lib
ENV PATH=/opt/tocsin/bin:$PATH PYTHONUNBUFFERED=1 PYTHONDONTWRITEBYTECODE=1
USER tocsin
ENTRYPOINT ["entrypoint.sh"]
CMD ["tocsin", "--help"]
