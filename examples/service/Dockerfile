# The image of a Go service: its static binary, the tenure command for operators, and CA certificates. The command has
# the version of Tenure that your module requires. Build it in the root of your module:
#
#   go mod edit -tool github.com/tenure-go/tenure/cmd/tenure && go mod tidy
#   docker build -t registry.example.com/orders:1.0.0 .
#
# In Tenure's own repository, add: -f examples/service/Dockerfile --build-arg PACKAGE=./examples/service
FROM golang:1.27-trixie AS build
ARG PACKAGE=.
ENV GOCACHE=/cache
WORKDIR /src
COPY . .
RUN --mount=type=cache,target=/go/pkg/mod --mount=type=cache,target=/cache \
    CGO_ENABLED=0 go build -trimpath -ldflags="-s -w" -o /service "$PACKAGE" && \
    CGO_ENABLED=0 go build -trimpath -ldflags="-s -w" -o /tenure github.com/tenure-go/tenure/cmd/tenure

FROM gcr.io/distroless/static-debian13:nonroot
COPY --from=build /service /usr/local/bin/service
COPY --from=build /tenure /usr/local/bin/tenure
USER 65532:65532
EXPOSE 9090
ENTRYPOINT ["/usr/local/bin/service"]
