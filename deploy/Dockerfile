# Builds Accord's image from source. Run this in the root of the repository:
#
#     docker build -f deploy/Dockerfile -t localhost/accord:0.5.0 .
#
# `make dist` builds the same image without Docker. It reads the settings from the last stage of this file.

FROM rust:1-bookworm AS build
WORKDIR /src
COPY . .
RUN make install ARGS="--profile dist --root /usr/local" \
    && strip /usr/local/bin/accord \
    && eval "$(make env)" \
    && python3 packaging/notices.py >/tmp/THIRD-PARTY-NOTICES.txt \
    && packaging/rootfs.sh /usr/local/bin/accord /image /tmp/THIRD-PARTY-NOTICES.txt \
    && chown 65532:65532 /image/var/lib/accord

FROM scratch
COPY --from=build /image /
ENV PATH=/usr/bin
ENV ACCORD_CONFIG=/etc/accord/cluster.toml
USER 65532:65532
WORKDIR /var/lib/accord
VOLUME /var/lib/accord
EXPOSE 8081 9081
ENTRYPOINT ["/usr/bin/accord"]
CMD ["serve"]
