# Adds etcd-rs to the image of the etcd that you run; see docs/takeover.md. Build it in the unpacked tarball:
#
#   docker build --file share/etcd-rs/takeover.Dockerfile --build-arg ETCD_IMAGE=IMAGE --tag NEW_IMAGE .
#
# The entrypoint, the user and etcd's tools stay as they are.
ARG ETCD_IMAGE
FROM $ETCD_IMAGE AS previous

FROM previous
# The path of etcd in that image.
ARG ETCD_PATH=/usr/local/bin/etcd
COPY --from=previous $ETCD_PATH $ETCD_PATH.previous
COPY bin/etcd-rs $ETCD_PATH
# Talos and Cluster API set no variables, so a rollback can be an image, too. Some takeovers need the operator's own
# ETCD_TAKEOVER_TO=etcd-rs, so it is no default.
ARG TO=
ARG DELAY=10m
ENV ETCD_TAKEOVER_FROM=$ETCD_PATH.previous ETCD_TAKEOVER_TO=$TO ETCD_TAKEOVER_DELAY=$DELAY
