# Build from the repository root: docker build -f packaging/Dockerfile -t dayfly:0.4.0 .
FROM docker.io/library/rust:1.100-bookworm AS build
WORKDIR /usr/src/dayfly
COPY . .
RUN cargo xtask build && strip target/release/dayfly \
    && target/release/dayfly precompile --bundle target/release \
    && packaging/image-root target/release/dayfly /image

# `cargo xtask package` builds only this stage, with a prepared directory replacing the build stage.
FROM scratch
COPY --from=build /image/system/ /
COPY --from=build --chown=65532:65532 /image/writable/ /var/lib/
LABEL org.opencontainers.image.title=dayfly org.opencontainers.image.licenses=Apache-2.0
ENV PATH=/usr/bin HOME=/var/lib/dayfly DAYFLY_LISTEN=0.0.0.0:8080
USER 65532:65532
WORKDIR /var/lib/dayfly
VOLUME /var/lib/dayfly
EXPOSE 8080
ENTRYPOINT ["/usr/bin/dayfly"]
CMD ["up"]
