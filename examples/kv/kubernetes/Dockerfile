# This file builds the image that kv.yaml uses. Run this in the root of the repository:
#
#   docker build -f examples/kv/kubernetes/Dockerfile -t registry.example/kv:1 .
FROM golang:1.27 AS build
ENV CGO_ENABLED=0
WORKDIR /src
COPY . .
RUN go build -C examples/kv -o /out/kv . && go build -o /out/raftctl ./cmd/raftctl && install deploy/kv-backup /out/

# The base image is Alpine, because the jobs need a shell, and kv-backup also needs flock.
FROM alpine:3
COPY --from=build /out/ /usr/local/bin/
USER 1000
CMD ["kv", "-help"]
