# The Rust application of examples/checkout, beside an Elixir release. docs/mixed_cluster.md explains
# the settings.
apiVersion: v1
kind: Service
metadata: {name: checkout}
spec:
  selector: {app: checkout}
  ports: [{port: 80, targetPort: 8080}]
---
apiVersion: v1
kind: Service
metadata: {name: checkout-nodes}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app: checkout}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: checkout}
spec:
  maxUnavailable: 1
  selector: {matchLabels: {app: checkout}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: checkout}
spec:
  replicas: 2
  selector: {matchLabels: {app: checkout}}
  strategy: {rollingUpdate: {maxSurge: 1, maxUnavailable: 0}}
  template:
    metadata: {labels: {app: checkout}}
    spec:
      terminationGracePeriodSeconds: 125
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector: {matchLabels: {app: checkout}}
          matchLabelKeys: [pod-template-hash]
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: topology.kubernetes.io/zone
                labelSelector: {matchLabels: {app: checkout}}
                matchLabelKeys: [pod-template-hash]
      containers:
        - name: checkout
          image: checkout:1
          resources: {requests: {cpu: 250m, memory: 256Mi}}
          lifecycle: {preStop: {sleep: {seconds: 5}}}
          readinessProbe:
            periodSeconds: 2
            timeoutSeconds: 2
            httpGet: {path: /serving, port: 8080}
          startupProbe:
            periodSeconds: 2
            failureThreshold: 150
            httpGet: {path: /metrics, port: 9568}
          livenessProbe:
            periodSeconds: 5
            timeoutSeconds: 5
            terminationGracePeriodSeconds: 10
            httpGet: {path: /metrics, port: 9568}
          env:
            - {name: POD_IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
            - {name: POD_NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
            - {name: TIEBEAM_ZONE, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
            - {name: TIEBEAM_COOKIE, valueFrom: {secretKeyRef: {name: my-app, key: RELEASE_COOKIE}}}
            - {name: TIEBEAM_NAME, value: "checkout@$(POD_IP)"}
            - {name: TIEBEAM_CLUSTER_ID, value: "my-app.$(POD_NAMESPACE)"}
            - {name: TIEBEAM_EXPECT, value: "1..3"}
            - {name: TIEBEAM_NO_VOTE, value: "true"}
            - {name: TIEBEAM_HTTP, value: "0.0.0.0:9568"}
            - {name: DOMAIN, value: "$(POD_NAMESPACE).svc.cluster.local."}
            - name: TIEBEAM_DISCOVER
              value: "dns:checkout-nodes.$(DOMAIN),dns:my-app-nodes.$(DOMAIN)?basename=my_app"
