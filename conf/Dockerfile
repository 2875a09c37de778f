# The meshcron agent as a container image (docs/containers.md). In the checkout:
#   docker build -f conf/Dockerfile -t meshcron .
ARG BASE=python:3.15-slim-trixie

FROM $BASE AS python
# A machine ID that changes with the image would make the data directory look like a copy from another machine.
RUN apt-get update \
    && apt-get install -y --no-install-recommends ca-certificates curl docker-cli tini tzdata \
    && rm -rf /var/lib/apt/lists/* /etc/machine-id
# The base image has no bytecode, and jobs of other users cannot write any.
RUN python3 -m compileall -q -j 0 /usr/local/lib/python3.*

FROM python AS build
COPY CHANGELOG.md LICENSE README.md SECURITY.md pyproject.toml setup.py /src/
COPY conf /src/conf
COPY docs /src/docs
COPY meshcron /src/meshcron
COPY scripts /src/scripts
# EXTRAS=notify includes Apprise.
ARG EXTRAS=
RUN python3 -m venv /opt/meshcron \
    && /opt/meshcron/bin/pip install --no-cache-dir --constraint /src/conf/constraints.txt "/src${EXTRAS:+[$EXTRAS]}"
RUN /src/scripts/licences /opt/meshcron >/opt/meshcron/THIRD-PARTY-NOTICES && cp /src/LICENSE /opt/meshcron/
# With this file, messages advise a new image instead of pip, and docker instead of systemctl.
RUN touch /opt/meshcron/container-image

FROM python
COPY --from=build /opt/meshcron /opt/meshcron
RUN ln -s /opt/meshcron/bin/meshcron /usr/local/bin/ && install -d -m 700 /var/lib/meshcron /etc/meshcron
# Scripts of jobs name this path. The base image has its Python only in /usr/local.
RUN test -e /usr/bin/python3 || ln -s /usr/local/bin/python3 /usr/bin/python3
# A job that writes a backup there must fail without a volume, because its file would be deleted with the container.
RUN rm -rf /var/backups
ENV LANG=C.UTF-8
VOLUME /var/lib/meshcron /etc/meshcron
EXPOSE 8946 8947 8948
# Asks /health, which does not depend on the rest of the cluster. A restart would only end running jobs.
HEALTHCHECK --timeout=20s --start-period=30s CMD ["/opt/meshcron/bin/python", "-m", "meshcron.cli.health"]
# tini reaps the processes that jobs leave behind. -s lets it do so with `pid: host`, where it is not PID 1.
ENTRYPOINT ["tini", "-s", "--", "meshcron"]
CMD ["up"]
