# Stand-ins for the official images that the Dockerfile names, from Debian's packages.

# scripts/kubernetes/buildah mounts Go itself.
FROM docker.io/library/debian:bookworm-slim AS golang
RUN apt-get update && apt-get install -y --no-install-recommends ca-certificates
ENV PATH=/usr/local/go/bin:/usr/sbin:/usr/bin GOPATH=/go GOCACHE=/go/cache GOPROXY=off GOTOOLCHAIN=local

# The user, locale, environment, volume and stop signal are those of the official image.
# PostgreSQL comes from the point release: a security update can be too new for conda-forge's pg_upgrade.
FROM docker.io/library/debian:bookworm-slim AS postgres
RUN groupadd -r -g 999 postgres && useradd -r -u 999 -g postgres -d /var/lib/postgresql -s /bin/bash postgres && \
    export DEBIAN_FRONTEND=noninteractive && apt-get update && \
    apt-get install -y --no-install-recommends postgresql-common locales procps && \
    echo 'create_main_cluster = false' >> /etc/postgresql-common/createcluster.conf && \
    apt-get install -y --no-install-recommends postgresql-15/bookworm postgresql-client-15/bookworm && \
    localedef -i en_US -f UTF-8 en_US.UTF-8 && rm -rf /var/lib/apt/lists/* && \
    echo 'deb [trusted=yes] file:/pgdg ./' > /etc/apt/sources.list.d/pgdg.list
ENV LANG=en_US.utf8 PG_MAJOR=15 PGDATA=/var/lib/postgresql/data \
    PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin:/usr/lib/postgresql/15/bin
VOLUME /var/lib/postgresql/data
STOPSIGNAL SIGINT
CMD ["postgres"]
