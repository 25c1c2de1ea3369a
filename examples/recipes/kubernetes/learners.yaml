# Learners: scale them as needed. They get a new name on each start, list the same voters, do not
# vote, and need no disk.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: app-worker
spec:
  replicas: 2
  selector:
    matchLabels:
      app: app
      part: follower
  template:
    metadata:
      labels:
        app: app
        part: follower
    spec:
      # This account may list endpoint slices: see rbac.yaml.
      serviceAccountName: app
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
              value: app@$(POD_IP)
          command:
            - tiebeam
          args:
            - node
            - --name=$(NODE)
            - --cookie-file=/run/secrets/app/cookie
            - --listen=$(POD_IP)
            - --common-port=9100
            # As in voters.yaml.
            - --voters=app@app-0.$(DOMAIN),app@app-1.$(DOMAIN),app@app-2.$(DOMAIN)
            - --discover=k8s-api:app=app?names=hostname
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
            - name: cookie
              mountPath: /run/secrets/app
              readOnly: true
      volumes:
        - name: cookie
          secret:
            secretName: app
            defaultMode: 0400
