# A node of Homenode in a pod on each machine of a Kubernetes cluster (1.33 or later), which form one cluster:
#
#   mosctl secret homenode.secret
#   sed "s/SECRET/$(cat homenode.secret)/" kubernetes.yaml | kubectl apply -f -
#   kubectl exec -it daemonset/homenode -- mosexec -j python3 pool.py
#
# The image is that of the script `image`, with the programs that you run: import it on each machine, or name your registry
# below. docs/reference/sites.md says what the machines need.
apiVersion: v1
kind: Service
metadata:
  name: homenode
  labels: {app: homenode}
spec:
  # Its name has the addresses of all pods: so they find each other.
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app: homenode}
  ports:
    - {name: tcp, port: 7746, protocol: TCP}
    - {name: udp, port: 7746, protocol: UDP}
---
# Whoever has it can join. mosd refuses the word that is here.
apiVersion: v1
kind: Secret
metadata:
  name: homenode
  labels: {app: homenode}
stringData:
  secret: SECRET
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: homenode
  labels: {app: homenode}
data:
  mosd.toml: |
    peers = ["homenode"]
    secret = "/etc/homenode/secret/secret"
    state = "/var/lib/homenode/state"
    socket = "/var/lib/homenode/mosd.sock"
---
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: homenode
  labels: {app: homenode}
spec:
  selector:
    matchLabels: {app: homenode}
  template:
    metadata:
      labels: {app: homenode}
    spec:
      # It asks Kubernetes nothing.
      automountServiceAccountToken: false
      enableServiceLinks: false
      # mosd sends its guests home before it ends.
      terminationGracePeriodSeconds: 90
      # Root in the pod is nobody on the machine; unmasked /proc needs that.
      hostUsers: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 65534
        runAsGroup: 65534
        fsGroup: 65534
      containers:
        - name: mosd
          image: localhost/homenode
          imagePullPolicy: IfNotPresent
          args: [mosd, --config, /etc/homenode/mosd.toml, --name, $(NODE)]
          env:
            - name: NODE
              valueFrom: {fieldRef: {fieldPath: spec.nodeName}}
            - {name: HOMENODE_SOCKET, value: /var/lib/homenode/mosd.sock}
          ports:
            - {name: tcp, containerPort: 7746, protocol: TCP}
            - {name: udp, containerPort: 7746, protocol: UDP}
          readinessProbe:
            exec: {command: [mosctl, status]}
          resources:
            # What this node offers to others.
            requests: {cpu: "1", memory: 1Gi}
            limits: {memory: 4Gi}
          securityContext:
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
            # Guests run in namespaces of their own, which the default profiles forbid.
            seccompProfile: {type: Unconfined}
            appArmorProfile: {type: Unconfined}
            # The pid of a guest is that of home: /proc/sys/kernel/ns_last_pid.
            procMount: Unmasked
          volumeMounts:
            - {name: configuration, mountPath: /etc/homenode/mosd.toml, subPath: mosd.toml, readOnly: true}
            - {name: secret, mountPath: /etc/homenode/secret, readOnly: true}
      volumes:
        - name: configuration
          configMap: {name: homenode}
        - name: secret
          secret: {secretName: homenode, defaultMode: 0400}
