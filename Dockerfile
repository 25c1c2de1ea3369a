# The program tiebeam, alone in its image:  docker build -t tiebeam .
#
#   docker run --network host -e TIEBEAM_COOKIE=... tiebeam node --name rust@10.0.0.5 --join app@10.0.0.6
FROM rust:1.91-bookworm AS build
WORKDIR /tiebeam
COPY . .
RUN cargo build --profile compact --locked -p tiebeam

# With the libc of the image above, certificates, and a user who is not root; there is no shell.
FROM gcr.io/distroless/cc-debian12:nonroot
COPY --from=build /tiebeam/target/compact/tiebeam /usr/bin/tiebeam
ENTRYPOINT ["/usr/bin/tiebeam"]
CMD ["--help"]
