# The image for the Helm chart: PostgreSQL and the holdfast binary. See docs/kubernetes.md.
# Keep the Debian release for the life of a database: its C library defines the order of text indexes.
ARG POSTGRES_IMAGE=docker.io/library/postgres:17-bookworm

FROM --platform=$BUILDPLATFORM docker.io/library/golang:1.27 AS build
WORKDIR /src
COPY go.mod go.sum ./
RUN go mod download
COPY cmd cmd
COPY internal internal
COPY packaging packaging
ARG TARGETARCH
# Some versions of Buildah, such as 1.33, replace this with their own platform below unless it is declared here.
ARG TARGETPLATFORM
ARG VERSION=
RUN CGO_ENABLED=0 GOARCH=$TARGETARCH go build -trimpath -ldflags "-s -w -X main.version=$VERSION" -o /holdfast ./cmd/holdfast

# `--target proxy`: holdfast without PostgreSQL, for `holdfast proxy`.
# Before version 1.40, Buildah keeps the platform of the stage above unless a stage names its own.
FROM --platform=$TARGETPLATFORM docker.io/library/debian:trixie-slim AS proxy
COPY --from=build /holdfast /usr/local/bin/holdfast
USER 999:999
ENTRYPOINT ["holdfast"]

FROM --platform=$TARGETPLATFORM $POSTGRES_IMAGE
# A second major version, such as 18, for `holdfast upgrade`.
ARG EXTRA_MAJOR=""
# Such as "postgis-3 pgvector": installs the package postgresql-MAJOR-NAME for each major version.
ARG EXTENSIONS=""
USER root
RUN set -eu; \
    packages=${EXTRA_MAJOR:+postgresql-$EXTRA_MAJOR}; \
    for major in $(ls /usr/lib/postgresql) $EXTRA_MAJOR; do \
      for name in $EXTENSIONS; do packages="$packages postgresql-$major-$name"; done; \
    done; \
    if [ -n "$packages" ]; then \
      apt-get update; \
      DEBIAN_FRONTEND=noninteractive apt-get install -y --no-install-recommends $packages; \
      rm -rf /var/lib/apt/lists/*; \
    fi
# Backups to S3 need the public root certificates.
COPY --from=build /etc/ssl/certs/ca-certificates.crt /etc/ssl/certs/
COPY --from=build /holdfast /usr/local/bin/holdfast
USER 999:999
STOPSIGNAL SIGTERM
ENTRYPOINT ["holdfast"]
