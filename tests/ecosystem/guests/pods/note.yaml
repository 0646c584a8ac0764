apiVersion: example.com/v1
kind: Note
metadata: { name: first }
spec: {}
