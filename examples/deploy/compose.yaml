# A broker for development, which programs on the host and in other containers can both use.
# README.md beside this file says how to build the image.
services:
  runnel:
    image: runnel
    command: serve /data --allow-remote --clamp-replication --listen :9092 --advertise localhost:9092 --also-listen :19092=runnel:19092
    ports:
      - 127.0.0.1:9092:9092 # the broker has no password, so only this machine may reach it
    volumes:
      - data:/data

  billing:
    image: billing # your service
    environment:
      KAFKA_BOOTSTRAP_SERVERS: runnel:19092
    depends_on:
      - runnel

volumes:
  data:
