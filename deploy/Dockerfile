# The simulator with its scenarios, for large sweeps. The workflow of a release builds it. By hand:
#   docker build --file deploy/Dockerfile --build-arg COMMIT="$(git describe --always --dirty=+ --exclude='*')" \
#     --tag localhost/detcd-sim:0.2.0 .
FROM rust:1.95-bookworm AS build
WORKDIR /detcd
COPY . .
RUN cargo sim-release list-bugs >/dev/null

FROM debian:bookworm-slim
WORKDIR /detcd
COPY --from=build /detcd/target/sim-release/detcd-sim /usr/local/bin/
COPY --from=build /detcd/scenarios scenarios
# Results count only for the commit that produced them.
ARG COMMIT=unknown
ENV DETCD_COMMIT=$COMMIT
ENTRYPOINT ["detcd-sim"]
