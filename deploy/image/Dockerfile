# Used by build.sh, which puts the binary into the context.
FROM scratch
ARG VERSION
LABEL org.opencontainers.image.title="Meridian" \
      org.opencontainers.image.version="$VERSION" \
      org.opencontainers.image.licenses="Apache-2.0"
# An empty volume takes the owner of the directory that it is mounted on.
COPY --chown=65532:65532 data /var/lib/meridian
COPY --chown=65532:65532 data /var/lib/meridian-archive
COPY --chown=65532:65532 config /etc/meridian
COPY meridian /meridian
USER 65532:65532
ENV MERIDIAN_CONFIG=/etc/meridian/cluster.toml
ENTRYPOINT ["/meridian"]
CMD ["serve"]
HEALTHCHECK --interval=5s --timeout=3s --start-period=5s --retries=3 CMD ["/meridian", "health"]
STOPSIGNAL SIGTERM
