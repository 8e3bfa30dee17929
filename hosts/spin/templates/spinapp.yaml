# Dayfly on SpinKube. Made by `cargo xtask package spin` for Spin @SPIN@: the executor's shim has to have that release
# inside, or a later one.
#
#   spin registry push REGISTRY/dayfly:@VERSION@            # in this folder; it joins guest and replica
#   kubectl create secret generic dayfly --from-literal broker=amqp://USER:PASSWORD@HOST:PORT/VHOST \
#       --from-literal token-keys=$(dayfly token key) --from-literal cluster-keys=$(dayfly token key cluster)
#   kubectl apply -f spinapp.yaml
apiVersion: core.spinkube.dev/v1alpha1
kind: SpinApp
metadata:
  name: dayfly
spec:
  # Where you pushed it.
  image: REGISTRY/dayfly:@VERSION@
  executor: containerd-shim-spin
  # Pods. Each runs as many instances as its requests need, and each instance is a replica of its own.
  replicas: 2
  # To have the number of pods follow the load, remove `replicas` above, set this, and apply the autoscaler below:
  # enableAutoscaling: true
  resources:
    requests:
      cpu: 100m
      memory: 128Mi
    limits:
      cpu: 500m
      # Four times `store_mib` for each instance that may run at once, and some for the rest.
      memory: 512Mi
  variables:
    - name: broker
      valueFrom:
        secretKeyRef:
          name: dayfly
          key: broker
    - name: token_keys
      valueFrom:
        secretKeyRef:
          name: dayfly
          key: token-keys
    - name: cluster_keys
      valueFrom:
        secretKeyRef:
          name: dayfly
          key: cluster-keys
    # IP:PORT or NETWORK:PORT; names are not compared. A service has another address in each cluster, hence its network.
    - name: broker_address
      value: 10.0.0.0/8:5672
    - name: cluster
      value: main
    # For triggers that call a URL: the hosts that the replica may call, and the one that Spin permits.
    # - name: trigger_hosts
    #   value: hooks.example.com
    # - name: trigger_address
    #   value: hooks.example.com
  # The pods' key-value store. As it is here each pod has its own, which goes with the pod: the state is then in the
  # replicas that are awake, in the broker's log if `log_mib` is set, and nowhere else. One for all pods outlives them:
  # runtimeConfig:
  #   keyValueStores:
  #     - name: default
  #       type: redis
  #       options:
  #         - name: url
  #           valueFrom:
  #             secretKeyRef:
  #               name: dayfly
  #               key: redis
# ---
# apiVersion: autoscaling/v2
# kind: HorizontalPodAutoscaler
# metadata:
#   name: dayfly
# spec:
#   scaleTargetRef:
#     apiVersion: apps/v1
#     kind: Deployment
#     name: dayfly
#   minReplicas: 2
#   maxReplicas: 10
#   metrics:
#     - type: Resource
#       resource:
#         name: cpu
#         target:
#           type: Utilization
#           averageUtilization: 60
