# The agent that `chronik-chaos` starts on Kubernetes, in a privileged pod on a broker's host. `cargo xtask dist` prepares
# the context: `rootfs` holds chronik-chaos, nft, ip and the shared libraries that they load. There is no shell.
FROM scratch

COPY rootfs /

ARG VERSION
ARG COMMIT
LABEL org.opencontainers.image.title="Chronik chaos agent" \
      org.opencontainers.image.description="Injects the faults of chronik-chaos on a Kubernetes host" \
      org.opencontainers.image.version="$VERSION" \
      org.opencontainers.image.revision="$COMMIT"

ENV PATH=/usr/bin
ENTRYPOINT ["chronik-chaos", "agent"]
