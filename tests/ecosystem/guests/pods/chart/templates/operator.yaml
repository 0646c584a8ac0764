apiVersion: cert-manager.io/v1
kind: Certificate
metadata: { name: notes }
spec: { secretName: notes, dnsNames: ["notes.{{ .Release.Namespace }}.svc"], issuerRef: { name: any } }
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: { name: notes.example.com, annotations: { cert-manager.io/inject-ca-from: default/notes } }
spec:
  group: example.com
  scope: Namespaced
  names: { kind: Note, plural: notes }
  versions:
    - name: v1
      served: true
      storage: true
      schema: &schema { openAPIV3Schema: { type: object, x-kubernetes-preserve-unknown-fields: true } }
    - { name: v2, served: true, storage: false, schema: *schema }
  conversion:
    strategy: Webhook
    webhook: { conversionReviewVersions: [v1], clientConfig: { service: { namespace: default, name: notes } } }
---
apiVersion: admissionregistration.k8s.io/v1
kind: MutatingWebhookConfiguration
metadata: { name: notes, annotations: { cert-manager.io/inject-ca-from: default/notes } }
webhooks:
  - name: notes.example.com
    admissionReviewVersions: [v1]
    sideEffects: None
    clientConfig: { service: { namespace: default, name: notes } }
    rules: [{ apiGroups: [example.com], apiVersions: [v1], operations: [CREATE], resources: [notes] }]
---
# The role lacks the verb `delete`, which the operator needs only after a crash.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: { name: notes }
rules:
  - { apiGroups: [example.com], resources: [notes], verbs: [list, patch] }
  - { apiGroups: [""], resources: [configmaps], verbs: [create] }
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: { name: notes }
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: Role, name: notes }
subjects: [{ kind: ServiceAccount, name: default }]
---
apiVersion: v1
kind: Service
metadata: { name: notes }
spec: { selector: { app: notes }, ports: [{ port: 443, targetPort: 9443 }] }
---
apiVersion: apps/v1
kind: Deployment
metadata: { name: notes }
spec:
  selector: { matchLabels: { app: notes } }
  template:
    metadata: { labels: { app: notes } }
    spec:
      terminationGracePeriodSeconds: 2
      volumes: [{ name: tls, secret: { secretName: notes } }]
      containers:
        - name: operator
          image: example.com/notes:1
          readinessProbe: { httpGet: { scheme: HTTPS, port: 9443 } }
          volumeMounts: [{ name: tls, mountPath: /tls }]
