# At the top of the checkout:
#   docker build -f packaging/docker/Dockerfile -t capstan .
#   docker run -e CAPSTAN_REQUIREPASS=change-me -p 6379:6379 -v capstan:/data capstan
FROM rust:1.95-bookworm AS build
# `release` builds in about half the time.
ARG PROFILE=dist
WORKDIR /src
COPY . .
RUN cargo build --locked --profile "$PROFILE" -p capstan && install --strip "target/$PROFILE/capstan" /capstan

FROM debian:bookworm-slim
COPY --from=build /capstan /usr/local/bin/capstan
# The public CAs, for backups to S3.
COPY --from=build /etc/ssl/certs/ca-certificates.crt /etc/ssl/certs/ca-certificates.crt
RUN install -d -o 10001 -g 10001 /data
USER 10001:10001
WORKDIR /data
VOLUME /data
# A node; and `capstan machine`: clients, the meta server, peers.
EXPOSE 6379 7000 7001 7050 17000 17001
ENTRYPOINT ["capstan"]
CMD ["node", "--bind", "0.0.0.0", "--dir", "/data", "--appendonly", "yes"]
