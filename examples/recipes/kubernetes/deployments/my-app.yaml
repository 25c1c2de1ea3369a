# An Elixir release without persistent volumes, only for data that may be lost. docs/kubernetes.md
# explains the settings.
apiVersion: v1
kind: Service
metadata: {name: my-app}
spec:
  selector: {app: my-app}
  ports: [{port: 80, targetPort: 4000}]
---
apiVersion: v1
kind: Service
metadata: {name: my-app-nodes}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app: my-app}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: my-app}
spec:
  maxUnavailable: 1
  selector: {matchLabels: {app: my-app}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: my-app}
spec:
  replicas: 3
  selector: {matchLabels: {app: my-app}}
  strategy: {rollingUpdate: {maxSurge: 1, maxUnavailable: 0}}
  template:
    metadata: {labels: {app: my-app}}
    spec:
      terminationGracePeriodSeconds: 125
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector: {matchLabels: {app: my-app}}
          matchLabelKeys: [pod-template-hash]
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: topology.kubernetes.io/zone
                labelSelector: {matchLabels: {app: my-app}}
                matchLabelKeys: [pod-template-hash]
      containers:
        - name: my-app
          image: my-app:1
          resources: {requests: {cpu: 500m, memory: 512Mi}}
          lifecycle: {preStop: {sleep: {seconds: 5}}}
          readinessProbe:
            periodSeconds: 2
            timeoutSeconds: 2
            httpGet:
              path: /cluster/serving
              port: 4000
              httpHeaders: [{name: X-Forwarded-Proto, value: https}]
          env:
            - {name: POD_IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
            - {name: POD_NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
            - {name: ZONE, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
          envFrom: [{secretRef: {name: my-app}}]
          volumeMounts: [{name: data, mountPath: /data}]
      volumes: [{name: data, emptyDir: {}}]
