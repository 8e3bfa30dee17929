# Three nodes at http://127.0.0.1:8081 to 8083, plus RabbitMQ.
# Requests need an access token (docs/guides/security.md). Make a key, and start the nodes with:
#   export DAYFLY_TOKEN_KEYS=$(docker run --rm dayfly:0.4.0 token key)
#   docker compose -f packaging/compose.yaml up

x-node: &node
  image: dayfly:0.4.0
  environment:
    DAYFLY_BROKER: amqp://dayfly:${RABBITMQ_PASSWORD:-dayfly}@rabbitmq:5672/
    DAYFLY_CLUSTER: compose
    DAYFLY_DATA: /var/lib/dayfly/data
    # Taken from your environment. A node starts only if one of the first two is set.
    DAYFLY_TOKEN_KEYS:
    DAYFLY_ALLOW_ANONYMOUS:
    DAYFLY_CLUSTER_KEYS:
  depends_on:
    rabbitmq:
      condition: service_healthy
  read_only: true
  restart: unless-stopped
  # On shutdown, a node waits up to 20 s for the broker to confirm its last writes.
  stop_grace_period: 30s

services:
  rabbitmq:
    image: docker.io/library/rabbitmq:4.1
    # RabbitMQ stores its data by host name, so the name must be stable.
    hostname: rabbitmq
    # A health check that runs as root can create a cookie that the server cannot read.
    user: rabbitmq
    environment:
      RABBITMQ_DEFAULT_USER: dayfly
      RABBITMQ_DEFAULT_PASS: ${RABBITMQ_PASSWORD:-dayfly}
    healthcheck:
      test: [CMD, rabbitmq-diagnostics, -q, check_port_listener, "5672"]
      interval: 5s
      timeout: 20s
      retries: 24
    restart: unless-stopped
    volumes: ["rabbitmq:/var/lib/rabbitmq"]

  node-1:
    <<: *node
    command: [node, --name, node-1, --freeze-on-exit]
    ports: ["127.0.0.1:8081:8080"]
    volumes: ["node-1:/var/lib/dayfly"]

  node-2:
    <<: *node
    command: [node, --name, node-2, --freeze-on-exit]
    ports: ["127.0.0.1:8082:8080"]
    volumes: ["node-2:/var/lib/dayfly"]

  node-3:
    <<: *node
    command: [node, --name, node-3, --freeze-on-exit]
    ports: ["127.0.0.1:8083:8080"]
    volumes: ["node-3:/var/lib/dayfly"]

volumes:
  rabbitmq:
  node-1:
  node-2:
  node-3:
