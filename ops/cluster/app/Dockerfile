# A team's own image, with the habits that compose.yaml must tolerate: an environment in /app, and an entry point.
ARG BASE_IMAGE=python:3.15-slim
FROM ${BASE_IMAGE}
COPY certificates /usr/local/share/ca-certificates
RUN update-ca-certificates && python3 -m venv /app/.venv
ENV PATH=/app/.venv/bin:$PATH PIP_CERT=/etc/ssl/certs/ca-certificates.crt
WORKDIR /app
COPY requirements.txt tocsin-*.whl ./
RUN pip install --no-cache-dir --requirement requirements.txt tocsin-*.whl
COPY *.py ./
USER 1000
ENTRYPOINT ["django-admin"]
CMD ["runserver"]
