# The image of the command runnel. It takes a static binary and the notices of its modules from the build context, where
# .ci/release puts them. To build it by hand:
#
#   CGO_ENABLED=0 GOOS=linux go build ./cmd/runnel
#   .ci/notices THIRD_PARTY_NOTICES
#   docker build -t runnel .

# Without a shell there is no mkdir, so this stage provides an empty directory to copy.
FROM scratch AS directories
WORKDIR /empty

FROM scratch
LABEL org.opencontainers.image.title=runnel org.opencontainers.image.licenses=Apache-2.0
COPY LICENSE THIRD_PARTY_NOTICES /
# The binary brings its own root certificates; see cmd/runnel/roots.go.
COPY runnel /usr/local/bin/runnel
# A new volume takes its owner from /data. The socket for other commands goes to /tmp if the volume cannot hold it.
COPY --from=directories --chown=65532:65532 /empty /data
COPY --from=directories --chown=65532:65532 /empty /tmp
USER 65532:65532
VOLUME /data
ENTRYPOINT ["/usr/local/bin/runnel"]
CMD ["--help"]
