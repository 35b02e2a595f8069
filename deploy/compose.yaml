# A cluster in one container: docker compose up --detach. See docs/start/container.md.
services:
  minato:
    image: localhost/minato:latest
    container_name: minato
    privileged: true
    command: [] # further flags of `minato up`, such as [--nodes, "1"]
    ports: # only for this machine
      - 127.0.0.1:6443:6443
      - 127.0.0.1:80:80
      - 127.0.0.1:443:443
      - 127.0.0.1:6480:6480 # for `minato dashboard --listen :6480`
    volumes:
      - minato:/var/lib/minato
    stop_grace_period: 2m # pods get their own grace periods within this time
volumes:
  minato:
    name: minato
