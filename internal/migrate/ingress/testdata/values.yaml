ingress:
  classes:
    external:
      config:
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
      createClass: false
      gatewayAPI: false
      replicas: 3
      service:
        annotations:
          metallb.io/address-pool: public
        externalTrafficPolicy: Local
        loadBalancerSourceRanges:
        - 198.51.100.0/24
        type: LoadBalancer
      tcpPorts:
      - 22
      udpPorts:
      - 53
    internal:
      config:
        take-over-class: internal
        take-over-configmap: edge/inner
        take-over-flag:
        - --controller-class=k8s.io/internal
      createClass: false
      gatewayAPI: false
      hostPorts: true
      nodeSelector:
        ingress-ready: "true"
      replicas: 4
      service:
        type: ClusterIP
      tolerations:
      - effect: NoSchedule
        key: node-role.kubernetes.io/control-plane
        operator: Exists
