# At the top of the checkout, with BuildKit (docs/start/install.md):
#   docker build -f packaging/docker/Dockerfile -t capstan .
# `source` compiles Capstan. `binary` takes the files that packaging/docker/stage has unpacked from a release.
ARG STAGE=source

# This stage runs on the builder's platform and the last one runs nothing, so an image for another platform needs no emulator.
# hadolint ignore=DL3029
FROM --platform=$BUILDPLATFORM debian:bookworm-slim AS binary
# hadolint ignore=DL3008
RUN apt-get update && apt-get install -y --no-install-recommends ca-certificates && rm -r /var/lib/apt/lists && mkdir -p /out/data
ARG TARGETARCH
COPY packaging/docker/bin/$TARGETARCH/capstan /out/bin/
COPY packaging/docker/bin/$TARGETARCH/*LICENSE* /out/doc/

FROM rust:1.100-bookworm AS source
# `release` builds in about half the time.
ARG PROFILE=dist
WORKDIR /src
COPY . .
RUN install -D -m 644 -t /out/doc LICENSE && packaging/licences >/out/doc/THIRD-PARTY-LICENSES && mkdir /out/data
RUN cargo install --locked --profile "$PROFILE" --path cli --root /out && strip /out/bin/capstan

# hadolint ignore=DL3006
FROM $STAGE AS build

FROM debian:bookworm-slim
COPY --from=build /out/bin/capstan /usr/local/bin/capstan
COPY --from=build /out/doc /usr/share/doc/capstan
# The public CAs, for backups to S3.
COPY --from=build /etc/ssl/certs/ca-certificates.crt /etc/ssl/certs/ca-certificates.crt
COPY --from=build --chown=10001:10001 /out/data /data
USER 10001:10001
WORKDIR /data
VOLUME /data
# 6379 is for a standalone node. `capstan machine` has cluster clients on 7000-7001, its meta server on 7050, peers on 17000-17001,
# and the gateway for any client on 29000-29001.
EXPOSE 6379 7000 7001 7050 17000 17001 29000 29001
ENTRYPOINT ["capstan"]
CMD ["node", "--bind", "0.0.0.0", "--dir", "/data", "--appendonly", "yes"]
