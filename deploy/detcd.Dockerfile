# detcd in the place of etcd's image: the same paths, variables, ports and command. deploy/release builds it, and
# deploy/image-files makes its files.
FROM scratch
ADD files.tar /
ENV PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin
ENV SSL_CERT_FILE=/etc/ssl/certs/ca-certificates.crt
WORKDIR /var/lib/etcd
# The image of detcd 0.2 ran in /. A member that starts in this directory also looks for its data there.
ENV DETCD_IMAGE_WORKDIR=/var/lib/etcd
EXPOSE 2379 2380
CMD ["/usr/local/bin/etcd"]
