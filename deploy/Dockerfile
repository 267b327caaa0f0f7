# The image for fleets and the monitor. It contains only the static tenure binary, its licenses and CA certificates.
# Build it from the repository root:
#
#   docker build -f deploy/Dockerfile -t registry.example.com/tenure:0.1.0 .
#
# For "tenure run", the image also needs your worker. Build on this image if the worker is a static binary:
#
#   FROM registry.example.com/tenure:0.1.0
#   COPY worker /usr/local/bin/worker
#
# or copy the command into your worker's image:
#
#   COPY --from=registry.example.com/tenure:0.1.0 /usr/local/bin/tenure /usr/local/bin/tenure
#   COPY --from=registry.example.com/tenure:0.1.0 /usr/share/licenses/tenure /usr/share/licenses/tenure
#
# For a release, goreleaser sets BINARY=release and puts the binaries and the licenses next to this file.
ARG BINARY=source

FROM golang:1.27-trixie AS source
WORKDIR /src
COPY go.mod go.sum ./
RUN go mod download
COPY . .
RUN make bin/go-licenses && PATH=/src/bin:$PATH integration/release/licenses.sh /licenses
RUN CGO_ENABLED=0 go build -trimpath -ldflags="-s -w" -o /tenure ./cmd/tenure

FROM scratch AS release
ARG TARGETPLATFORM
COPY $TARGETPLATFORM/tenure /tenure
COPY bin/release/licenses /licenses

FROM ${BINARY} AS binary

FROM gcr.io/distroless/static-debian13:nonroot
COPY --from=binary /tenure /usr/local/bin/tenure
COPY --from=binary /licenses /usr/share/licenses/tenure
USER 65532:65532
EXPOSE 9090
ENTRYPOINT ["/usr/local/bin/tenure"]
