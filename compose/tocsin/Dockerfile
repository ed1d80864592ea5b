# One image for every tocsin role: api, beat, worker, migrations, and Flower.
#
# The wheels come from ./wheelhouse (ops/offline/wheelhouse.sh), so only Debian's packages are fetched during the build.
# ops/offline/pack.py makes the result small and reproducible. It changes the files' times, so compiled modules must not
# depend on them.
ARG BASE_IMAGE=debian:bookworm-slim

FROM ${BASE_IMAGE} AS runtime
RUN apt-get update \
 && apt-get install --yes --no-install-recommends --option Dpkg::Options::=--force-unsafe-io python3 ca-certificates \
 && rm -rf /var/lib/apt/lists/* /var/cache/apt/* /usr/share/doc/* /usr/share/locale/* /usr/share/man/* /var/log/* \
 && useradd --system --uid 7420 --user-group --no-create-home --home-dir /nonexistent tocsin

# pip stays in the environment, so that an image built on this one can add workflow code.
FROM runtime AS build
COPY wheelhouse /wheelhouse
RUN python3 -m venv --without-pip /opt/tocsin \
 && cp /wheelhouse/constraints.txt /opt/tocsin/ \
 && PYTHONPATH=$(echo /wheelhouse/pip-*.whl) /opt/tocsin/bin/python -m pip install --ignore-installed \
      --no-cache-dir --no-index --no-compile --find-links /wheelhouse --constraint /opt/tocsin/constraints.txt \
      'tocsin[otel]' flower pip

FROM runtime
COPY --from=build /opt/tocsin /opt/tocsin
COPY entrypoint.sh healthy.py /opt/tocsin/bin/
RUN find /usr/lib/python3* -name __pycache__ -prune -exec rm -r {} + \
 && PYTHONHASHSEED=0 /opt/tocsin/bin/python -m compileall -q -x /site-packages/pip/ --invalidation-mode unchecked-hash \
      /usr/lib/python3* /opt/tocsin/lib
ENV PATH=/opt/tocsin/bin:$PATH PYTHONUNBUFFERED=1 PYTHONDONTWRITEBYTECODE=1
USER tocsin
ENTRYPOINT ["entrypoint.sh"]
CMD ["tocsin", "--help"]
