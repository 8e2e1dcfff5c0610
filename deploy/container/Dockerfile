# Built by `cargo xtask dist`, which prepares the context. `rootfs` holds the four programs, the shared libraries that
# they load, CA certificates and the user; `empty` is an empty directory. Nothing is pulled, and there is no shell.
FROM scratch

COPY rootfs /
# A new named volume takes its owner from this directory.
COPY --chown=10001:10001 empty /var/lib/chronik

ARG VERSION
ARG COMMIT
LABEL org.opencontainers.image.title="Chronik" \
      org.opencontainers.image.description="A Kafka-compatible log" \
      org.opencontainers.image.licenses="Apache-2.0" \
      org.opencontainers.image.version="$VERSION" \
      org.opencontainers.image.revision="$COMMIT"

ENV PATH=/usr/bin CHRONIK_NODE_DATA_DIR=/var/lib/chronik
# Numeric, so that Kubernetes can verify `runAsNonRoot`.
USER 10001:10001
VOLUME /var/lib/chronik
# Kafka, peer and admin.
EXPOSE 9092 9192 9292
# The probe sees the container's environment and CHRONIK_CONFIG, but not the flags of the node.
HEALTHCHECK --interval=10s --timeout=10s --start-period=30s CMD ["chronik-server", "probe"]
ENTRYPOINT ["chronik-server"]
