share-hosts: true
take-over-class: external
take-over-configmap: edge/outer
take-over-default:
- proxy-body-size=1m
take-over-flag:
- --controller-class=k8s.io/external
- --tcp-services-configmap=edge/tcp
- --udp-services-configmap=edge/udp
- --default-ssl-certificate=edge/wildcard
- --default-backend-service=edge/errors
- --time-buckets=0.1,1
- --maxmind-license-key=hidden
