# Three nodes on one machine, for development. Start them with `docker compose up`, and open http://127.0.0.1:8081.
# docs/operate/containers.md explains the image.
name: accord

x-node: &node
  image: localhost/accord:0.5.0
  pull_policy: never
  restart: unless-stopped
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  ulimits:
    nofile: 131072
  healthcheck:
    # A read that needs a majority. The image has no shell and no curl.
    test: [CMD, /usr/bin/accord, servers, --urls, "127.0.0.1:8081", --timeout, 1s]
    interval: 10s
    timeout: 10s

# The cluster needs no token, so the ports are published only on loopback.
services:
  node1:
    <<: *node
    # Builds the image for all three nodes, unless it exists.
    build: { context: .., dockerfile: deploy/Dockerfile }
    environment: { ACCORD_NODE: "1" }
    ports: ["127.0.0.1:8081:8081"]
    volumes: ["./cluster.toml:/etc/accord/cluster.toml:ro", "data1:/var/lib/accord"]
  node2:
    <<: *node
    environment: { ACCORD_NODE: "2" }
    ports: ["127.0.0.1:8082:8081"]
    volumes: ["./cluster.toml:/etc/accord/cluster.toml:ro", "data2:/var/lib/accord"]
  node3:
    <<: *node
    environment: { ACCORD_NODE: "3" }
    ports: ["127.0.0.1:8083:8081"]
    volumes: ["./cluster.toml:/etc/accord/cluster.toml:ro", "data3:/var/lib/accord"]

volumes:
  data1:
  data2:
  data3:
