# Image of a ConnServer node. It runs under any UID, even one without a user name. Build it in the repository root:
#   docker build -f deploy/docker/Dockerfile -t connserver .
FROM debian:trixie-slim AS base
RUN apt-get update && apt-get install -y --no-install-recommends ca-certificates media-types openssh-client tzdata \
  && rm -rf /var/lib/apt/lists/*

FROM base AS build
RUN apt-get update && apt-get install -y --no-install-recommends gcc libc6-dev python3-venv
WORKDIR /source
COPY . .
# The environment contains its own Python, from conda-forge.
# Download the locked packages and verify their hashes, then install only those that the server and games need.
RUN sh connserver/admin/deploy/environment.sh /opt/connserver \
  && /opt/connserver/bin/pip download -q --no-deps --require-hashes -r requirements/base.lock -d /packages \
  && /opt/connserver/bin/pip download -q --no-deps --require-hashes -r requirements/world.lock -d /packages \
  && /opt/connserver/bin/pip download -q --no-deps --require-hashes -r requirements/providers.lock -d /packages \
  && /opt/connserver/bin/pip install -q --no-index --find-links=/packages '.[world,providers]' \
  && /opt/connserver/bin/python -m connserver.storage.fetch \
  && /opt/connserver/bin/cs-cluster rclone version
# The image has no compiler, so the library that loads C++ plugins is compiled here.
RUN install -d /opt/connserver/native && CS_NATIVE_CACHE=/opt/connserver/native \
  /opt/connserver/bin/python -P -c 'from connserver.native.build import host_library; host_library()'

FROM base
COPY --from=build /opt/connserver /opt/connserver
COPY deploy/docker/single.toml /etc/connserver/cluster.toml
COPY plugins /etc/connserver/plugins
# World-writable and sticky, like /tmp, so that any UID can create its cluster's state directory.
RUN install -d -m 1777 /var/lib/connserver
ENV PATH=/opt/connserver/bin:/usr/sbin:/usr/bin:/sbin:/bin
ENV CS_CLUSTER=/etc/connserver/cluster.toml
ENV CS_STATE_DIR=/var/lib/connserver
ENV CS_NATIVE_CACHE=/opt/connserver/native
ENV CS_METRICS_LISTEN=[::]:9390
USER 10001
VOLUME /var/lib/connserver
EXPOSE 9000 9390
HEALTHCHECK --start-period=2m CMD ["python3", "-c", "from urllib.request import urlopen; urlopen('http://127.0.0.1:9390/healthz', timeout=5)"]
ENTRYPOINT ["cs-cluster"]
CMD ["up"]
