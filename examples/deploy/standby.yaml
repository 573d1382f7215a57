# A writer and a standby with a remote copy. README.md says how to use this file.
apiVersion: v1
kind: Service
metadata:
  name: mailer
spec:
  selector: {service: mailer} # the pods of both Deployments; only the writer is ready
  ports:
    - {name: http, port: 8080}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: mailer
spec:
  replicas: 1
  minReadySeconds: 0 # with more, a deploy can delete the pod that serves
  selector:
    matchLabels: {app: mailer}
  template:
    metadata:
      labels: {app: mailer, service: mailer}
    spec:
      terminationGracePeriodSeconds: 90
      tolerations: # by default, a pod stays on a lost node for 300 s
        - {key: node.kubernetes.io/unreachable, operator: Exists, effect: NoExecute, tolerationSeconds: 10}
        - {key: node.kubernetes.io/not-ready, operator: Exists, effect: NoExecute, tolerationSeconds: 10}
      containers:
        - name: mailer
          image: mailer:1
          envFrom:
            - secretRef: {name: mailer-bucket}
          readinessProbe:
            httpGet: {path: /readyz, port: 8080}
            periodSeconds: 1
          volumeMounts:
            - {name: data, mountPath: /var/lib/mailer}
      volumes:
        - {name: data, emptyDir: {}}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: mailer-standby
spec:
  replicas: 1
  strategy:
    rollingUpdate: {maxUnavailable: 1} # a standby is not ready, so an update must not wait for that
  selector:
    matchLabels: {app: mailer-standby}
  template:
    metadata:
      labels: {app: mailer-standby, service: mailer}
    spec:
      affinity:
        podAntiAffinity: # also keeps new pods of mailer off this pod's node
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {app: mailer}
      terminationGracePeriodSeconds: 90
      tolerations:
        - {key: node.kubernetes.io/unreachable, operator: Exists, effect: NoExecute, tolerationSeconds: 10}
        - {key: node.kubernetes.io/not-ready, operator: Exists, effect: NoExecute, tolerationSeconds: 10}
      containers:
        - name: mailer
          image: mailer:1
          env:
            - {name: STANDBY, value: "1"} # runService then leaves AutoRank off
          envFrom:
            - secretRef: {name: mailer-bucket}
          readinessProbe:
            httpGet: {path: /readyz, port: 8080}
            periodSeconds: 1
          volumeMounts:
            - {name: data, mountPath: /var/lib/mailer}
      volumes:
        - {name: data, emptyDir: {}}
