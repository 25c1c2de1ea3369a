# A minimal image with the tiebeam CLI:
#
#   docker build -t tiebeam .
#   docker run --network host -e TIEBEAM_COOKIE=... \
#     tiebeam node --name rust@10.0.0.5 --join app@10.0.0.6
FROM rust:1.91-bookworm AS build
WORKDIR /tiebeam
COPY . .
RUN cargo build --profile compact --locked -p tiebeam

# Provides the build image's libc, CA certificates and a non-root user, but no shell.
FROM gcr.io/distroless/cc-debian12:nonroot
COPY --from=build /tiebeam/target/compact/tiebeam /usr/bin/tiebeam
ENTRYPOINT ["/usr/bin/tiebeam"]
CMD ["--help"]
