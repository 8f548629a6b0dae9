members: 1
tls: {enabled: false}
etcd: {enabled: false}
spread: {nodes: none, zones: none}
networkPolicy: {enabled: false}
