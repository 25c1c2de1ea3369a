# Allows discovery through the Kubernetes API (k8s-api, Tiebeam.Discovery.KubernetesAPI).
apiVersion: v1
kind: ServiceAccount
metadata:
  name: app
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: app-discovery
rules:
  - apiGroups:
      - discovery.k8s.io
    resources:
      - endpointslices
    verbs:
      - list
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: app-discovery
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: app-discovery
subjects:
  - kind: ServiceAccount
    name: app
