# The image for the Helm chart: PostgreSQL and the holdfast binary. See docs/kubernetes.md.
# Keep the major version and the Debian release for the life of a database.
ARG POSTGRES_IMAGE=postgres:17-bookworm

FROM --platform=$BUILDPLATFORM golang:1.26 AS build
WORKDIR /src
COPY go.mod go.sum ./
RUN go mod download
COPY cmd cmd
COPY internal internal
COPY packaging packaging
ARG TARGETARCH
ARG VERSION=dev
RUN CGO_ENABLED=0 GOARCH=$TARGETARCH go build -trimpath -ldflags "-s -w -X main.version=$VERSION" -o /holdfast ./cmd/holdfast

# `--target proxy`: holdfast and PgBouncer, for `holdfast proxy --pool`.
FROM debian:trixie-slim AS proxy
RUN apt-get update && apt-get install -y --no-install-recommends pgbouncer && rm -rf /var/lib/apt/lists/*
COPY --from=build /holdfast /usr/local/bin/holdfast
USER 999:999
ENTRYPOINT ["holdfast"]

FROM $POSTGRES_IMAGE
# Backups to S3 need the public root certificates.
COPY --from=build /etc/ssl/certs/ca-certificates.crt /etc/ssl/certs/
COPY --from=build /holdfast /usr/local/bin/holdfast
USER 999:999
STOPSIGNAL SIGTERM
ENTRYPOINT ["holdfast"]
