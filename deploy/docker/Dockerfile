# docker build -f deploy/docker/Dockerfile -t ironkv .
# docker run -d -p 127.0.0.1:6379:6379 -v ironkv:/data ironkv
ARG BASE=python:3.15-slim-trixie
FROM ${BASE} AS build
WORKDIR /src
# .dockerignore selects the files.
COPY . .
RUN python3 -m venv --without-pip /opt/ironkv \
    && pip --python /opt/ironkv/bin/python install --no-cache-dir --constraint constraints.txt '.[archive]'

FROM ${BASE}
RUN groupadd --gid 10001 ironkv && useradd --uid 10001 --gid ironkv --home-dir /data ironkv \
    && install --directory --owner ironkv --group ironkv --mode 0700 /data /archive
COPY --from=build /opt/ironkv /opt/ironkv
COPY deploy/docker/single.toml /etc/ironkv/single.toml
COPY deploy/docker/entrypoint.sh /usr/local/bin/entrypoint.sh
ENV PATH=/opt/ironkv/bin:$PATH PYTHONUNBUFFERED=1 \
    IRONKV_NODE_DATA_DIR=/data IRONKV_SERVER_BIND=0.0.0.0 IRONKV_HTTP_BIND=0.0.0.0
USER 10001:10001
VOLUME /data
# Other nodes use 6380, and HTTP uses 8379. As in Redis's image, only the clients' port is declared, because Testcontainers
# under podman waits until every declared port is published.
EXPOSE 6379
STOPSIGNAL SIGTERM
# A node checks the data files before it opens a port, which can take long. The first success ends the start period.
# The empty ProxyHandler keeps the request from going to HTTP_PROXY.
HEALTHCHECK --interval=10s --timeout=3s --start-period=24h --retries=3 \
    CMD ["python3", "-c", "import os, urllib.request as r; r.build_opener(r.ProxyHandler({})).open('http://127.0.0.1:%s/livez' % os.environ.get('IRONKV_HTTP_PORT', 8379), timeout=2)"]
ENTRYPOINT ["entrypoint.sh"]
# This file turns protected mode off. Arguments of `docker run` replace it, so a node with other settings stays protected.
# The exception is the command `redis-server`, which behaves as in Redis's image.
CMD ["--config", "/etc/ironkv/single.toml"]
