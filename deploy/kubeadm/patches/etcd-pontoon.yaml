# Makes kubeadm's etcd pod run the node's file /opt/pontoon/etcd; see docs/reference/kubernetes.md.
# kubeadm applies this patch to etcd's manifest because the file name starts with "etcd".
spec:
  containers:
    - name: etcd
      volumeMounts: [{name: pontoon, mountPath: /usr/local/bin/etcd, readOnly: true}]
  volumes:
    - {name: pontoon, hostPath: {path: /opt/pontoon/etcd, type: File}}
