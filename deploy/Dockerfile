# The image contains only the binary, which is built outside of it:
#   mkdir -p build/data && CGO_ENABLED=0 go build -trimpath -o build/pontoon .
#   docker build -t pontoon -f deploy/Dockerfile build
FROM scratch
COPY pontoon /
# A new volume inherits the owner of this directory.
COPY --chown=65532:65532 data /data
VOLUME /data
USER 65532:65532
# There is no /tmp, which commands need for a backup in a bucket or a pipe.
ENV PONTOON_DATA_DIR=/data TMPDIR=/data
EXPOSE 9121 12379
ENTRYPOINT ["/pontoon"]
