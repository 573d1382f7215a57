# One instance with a persistent volume. README.md says how to use this file.
apiVersion: v1
kind: Service
metadata:
  name: mailer
spec:
  clusterIP: None
  selector: {app: mailer}
  ports:
    - {name: http, port: 8080}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: mailer
spec:
  replicas: 1
  serviceName: mailer
  podManagementPolicy: Parallel # lets a fix replace a pod that never gets ready
  selector:
    matchLabels: {app: mailer}
  template:
    metadata:
      labels: {app: mailer}
    spec:
      terminationGracePeriodSeconds: 60
      securityContext:
        runAsNonRoot: true
        fsGroup: 65532 # lets the image's user write to the volume
        fsGroupChangePolicy: OnRootMismatch
      containers:
        - name: mailer
          image: mailer:1
          env:
            - {name: GOMEMLIMIT, value: 400MiB}
          resources:
            limits: {memory: 512Mi}
          readinessProbe:
            httpGet: {path: /healthz, port: 8080}
          volumeMounts:
            - {name: data, mountPath: /var/lib/mailer}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 10Gi}
