# The image of fencelock: one static program, no shell, no root. It writes to
# /var/lib/fencelock only, so that the rest can be read-only.
#
#   docker build -t fencelock .
#   docker run -p 127.0.0.1:2379:2379 -p 127.0.0.1:2382:2382 fencelock server --insecure
#
# Without --insecure, a new cluster needs TLS and users.
#
# Both bases can be others: a mirror's, or one that holds more than the program.

ARG BUILD_IMAGE=golang:1.27
ARG BASE_IMAGE=scratch

FROM ${BUILD_IMAGE} AS build
WORKDIR /src
COPY go.mod go.sum ./
RUN go mod download
COPY . .
RUN CGO_ENABLED=0 go build -ldflags=-s -o /out/fencelock ./cmd/fencelock && mkdir -p -m 700 /out/lib/fencelock
RUN go run ./deploy/licenses >/out/third-party-licenses.txt

FROM ${BASE_IMAGE}
COPY --from=build /out/fencelock /fencelock
COPY --from=build /out/third-party-licenses.txt /usr/share/doc/fencelock/
# The public CAs, with which a member verifies the issuers of JWTs.
COPY --from=build /etc/ssl/certs/ca-certificates.crt /etc/ssl/certs/
# Numbers, since there is no /etc/passwd, and since Kubernetes' runAsNonRoot asks for one.
# The parent is copied, because COPY keeps the modes of a directory's contents only.
COPY --from=build --chown=65532:65532 /out/lib /var/lib
USER 65532:65532
VOLUME /var/lib/fencelock
ENV FENCELOCK_SERVER_DATA_DIR=/var/lib/fencelock
# A published port does not lead to the container's loopback, where a member listens by
# default. What you publish decides who gets in.
ENV FENCELOCK_SERVER_LISTEN_CLIENT=0.0.0.0:2379 FENCELOCK_SERVER_LISTEN_HTTP=0.0.0.0:2382
# Clients, members, and the HTTP API with the console. Health and metrics are at 2381, on
# loopback unless told otherwise.
EXPOSE 2379 2380 2382
# Alive, not ready: Swarm restarts what is unhealthy, and no restart brings a
# majority back.
HEALTHCHECK --interval=10s --timeout=5s --start-period=30s --retries=3 CMD ["/fencelock", "health", "--live"]
ENTRYPOINT ["/fencelock"]
CMD ["server"]
