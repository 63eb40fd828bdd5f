# The image of the server. It needs BuildKit or Buildah. Build it at the top of the repository, or of an unpacked
# release archive:
#
#   DOCKER_BUILDKIT=1 docker build -f docs/deploy/Dockerfile -t localhost/oarlock:local .
#
# In an archive, add `--build-arg BINARY=prebuilt`, which takes ./oarlock and compiles nothing.

ARG BINARY=source
ARG BUILD_IMAGE=rust:1.100-bookworm
# This image needs a shell, libgcc, and a glibc that is as new as the binary's. compose.yaml also needs bash.
ARG BASE_IMAGE=debian:bookworm-slim

FROM ${BUILD_IMAGE} AS source
WORKDIR /src
COPY . .
RUN cargo build --locked --profile dist --package oarlock-server --bin oarlock \
    && mv target/dist/oarlock /oarlock \
    && rm -r target
RUN docs/deploy/licenses/generate /THIRD-PARTY-LICENSES

FROM scratch AS prebuilt
COPY oarlock THIRD-PARTY-LICENSES /

# Buildah 1.28 skips the stage `source` unless the default is repeated here.
FROM ${BINARY:-source} AS binary

FROM ${BASE_IMAGE}
COPY --from=binary --chmod=755 /oarlock /usr/local/bin/oarlock
COPY --chmod=755 docs/deploy/oarlock-restore /usr/local/bin/
COPY LICENSE-APACHE LICENSE-MIT /usr/share/doc/oarlock/
COPY --from=binary /THIRD-PARTY-LICENSES /usr/share/doc/oarlock/
# A new Docker volume takes its owner from this directory.
RUN install -d -o 65532 -g 65532 -m 700 /var/lib/oarlock
# A number, so that Kubernetes can check `runAsNonRoot`.
USER 65532:65532
# The build fails here if the binary does not suit the base image.
RUN ["/usr/local/bin/oarlock", "--version"]
WORKDIR /var/lib/oarlock
VOLUME /var/lib/oarlock
EXPOSE 2379 2380
ENTRYPOINT ["/usr/local/bin/oarlock"]
