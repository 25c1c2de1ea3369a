# Three voters. Each has a stable name and a persistent volume, so it keeps its Raft state when its
# pod restarts.
apiVersion: v1
kind: Service
metadata:
  name: app
  labels:
    app: app
spec:
  clusterIP: None
  # Bootstrapping nodes wait for each other, so they must be discoverable before they are ready.
  publishNotReadyAddresses: true
  selector:
    app: app
    part: voter
  ports:
    - name: erlang
      port: 9100
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: app
spec:
  serviceName: app
  replicas: 3
  # Start in parallel for the same reason. Rolling updates still wait for each pod to be ready.
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      app: app
      part: voter
  template:
    metadata:
      labels:
        app: app
        part: voter
    spec:
      automountServiceAccountToken: false
      # Spread the voters across machines to tolerate the loss of one.
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app: app
              part: voter
      # Keep them in separate availability zones too. With a second spread constraint, the scheduler
      # would ignore both on machines without zone labels.
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: topology.kubernetes.io/zone
                labelSelector:
                  matchLabels:
                    app: app
                    part: voter
      # The preStop timeout, plus 120 seconds for the slowest default shutdown.
      terminationGracePeriodSeconds: 150
      securityContext:
        runAsUser: 1000
        runAsGroup: 1000
        fsGroup: 1000
      containers:
        - name: node
          image: app:1
          resources:
            requests:
              cpu: 250m
              memory: 256Mi
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            - name: POD_IP
              valueFrom:
                fieldRef:
                  fieldPath: status.podIP
            - name: NAMESPACE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.namespace
            - name: DOMAIN
              value: app.$(NAMESPACE).svc.cluster.local
            - name: NODE
              value: app@$(POD_NAME).$(DOMAIN)
          command:
            - tiebeam
          args:
            - node
            - --name=$(NODE)
            - --cookie-file=/run/secrets/app/cookie
            - --listen=$(POD_IP)
            - --common-port=9100
            - --voters=app@app-0.$(DOMAIN),app@app-1.$(DOMAIN),app@app-2.$(DOMAIN)
            - --data-dir=/var/lib/app
            - --discover=k8s:app?namespace=$(NAMESPACE)&names=hostname
            - --http=$(POD_IP):8080
          ports:
            - name: erlang
              containerPort: 9100
            - name: http
              containerPort: 8080
          startupProbe:
            httpGet:
              path: /metrics
              port: 8080
            periodSeconds: 2
            failureThreshold: 150
          # Restarts a node that hangs. Unlike /health, this path does not depend on the quorum.
          livenessProbe:
            httpGet:
              path: /metrics
              port: 8080
            periodSeconds: 5
            timeoutSeconds: 5
            terminationGracePeriodSeconds: 10
          readinessProbe:
            httpGet:
              path: /serving
              port: 8080
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 3
          # Moves partitions and workers to other nodes before shutdown. The command fails on a node
          # without rings or pools.
          lifecycle:
            preStop:
              exec:
                command:
                  - sh
                  - -c
                  - tiebeam drain "$NODE" --cookie-file /run/secrets/app/cookie --common-port 9100 --timeout 30 || true
          volumeMounts:
            - name: data
              mountPath: /var/lib/app
            - name: cookie
              mountPath: /run/secrets/app
              readOnly: true
      volumes:
        - name: cookie
          secret:
            secretName: app
            defaultMode: 0400
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes:
          - ReadWriteOnce
        resources:
          requests:
            storage: 1Gi
---
# Evict at most one voter at a time when machines are drained.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: app
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app: app
      part: voter
