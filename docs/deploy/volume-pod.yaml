# A pod with the volume and the user of a stopped member, for a restore or a rescue: see docs/operate/containers.md.
apiVersion: v1
kind: Pod
metadata:
  name: oarlock-volume
spec:
  automountServiceAccountToken: false
  enableServiceLinks: false
  terminationGracePeriodSeconds: 1
  securityContext:
    runAsNonRoot: true
    runAsUser: 65532
    runAsGroup: 65532
    fsGroup: 65532
    fsGroupChangePolicy: OnRootMismatch
    seccompProfile: {type: RuntimeDefault}
  containers:
    - name: oarlock
      # The image and the memory of kubernetes.yaml.
      image: localhost/oarlock:local
      resources:
        requests: {cpu: 250m, memory: 1600Mi}
        limits: {memory: 1600Mi}
      command: [sleep, infinity]
      securityContext:
        allowPrivilegeEscalation: false
        readOnlyRootFilesystem: true
        capabilities: {drop: [ALL]}
      volumeMounts:
        - {name: data, mountPath: /var/lib/oarlock}
  volumes:
    - name: data
      persistentVolumeClaim: {claimName: data-oarlock-0}
