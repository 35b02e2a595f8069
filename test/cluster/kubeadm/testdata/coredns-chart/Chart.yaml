# An imitation of CoreDNS's chart: the labels and values that matter to a switch.
apiVersion: v2
name: coredns
version: 1.31.0
