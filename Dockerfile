# The image of a node: the binary and its licences on the C library, with no shell and nothing else, run by a user who is not root.
#
# scripts/base_images.sh makes both images named by FROM where no registry is in reach.

FROM rust:1.100-slim-bookworm AS build
LABEL org.opencontainers.image.title=quorate
WORKDIR /build
# The dependencies first, under an empty program: this layer is made anew only when the manifest or the lock changes.
COPY Cargo.toml Cargo.lock ./
COPY .cargo/config.toml .cargo/
# Cargo reads the manifest of every workspace member, even of those that it does not build.
COPY clients/rust/Cargo.toml clients/rust/
COPY fuzz/Cargo.toml fuzz/
COPY tests/judge/Cargo.toml tests/judge/
RUN mkdir src clients/rust/src \
    && echo '//! Empty.' | tee src/lib.rs clients/rust/src/lib.rs >src/main.rs \
    && echo 'fn main() {}' >>src/main.rs \
    && cargo build --release --locked \
    && cargo clean --release --package quorate --package quorate-client
COPY . .
# The script may have come through Windows, with CRLF and without its exec bit.
RUN cargo build --release --locked --bin quorate \
    && mkdir /build/empty /build/workdir \
    && ln --symbolic /data /build/workdir/data \
    && sed --in-place 's/\r$//' scripts/notices.sh \
    && bash scripts/notices.sh >THIRD-PARTY-NOTICES

FROM gcr.io/distroless/cc-debian13:nonroot
LABEL org.opencontainers.image.title=quorate
COPY --from=build /build/target/release/quorate /usr/local/bin/quorate
COPY --from=build /build/LICENSE* /build/THIRD-PARTY-NOTICES /usr/share/doc/quorate/
# For volumes with a node's data, its backups, and one to restore: a new one takes the owner of the folder that it is mounted over.
COPY --from=build --chown=65532:65532 /build/empty /data
COPY --from=build --chown=65532:65532 /build/empty /restore
COPY --from=build --chown=65532:65532 /build/empty /scheduled-backups
# It holds the link `data`, so that the default directory, ./data/NODE_ID, is on the volume at /data.
COPY --from=build --chown=65532:65532 /build/workdir /home/nonroot
# Within a container loopback reaches nobody. On any other address a node needs CLUSTER_TOKEN, and so do its clients.
ENV HOST=0.0.0.0 PORT=5000
# Which node the client commands ask: `docker compose exec leader quorate status`.
ENV QUORATE_URL=http://127.0.0.1:5000
EXPOSE 5000
# The form without a shell: the node is process 1 and hears the SIGTERM of `docker stop`.
ENTRYPOINT ["quorate"]
CMD ["serve"]
