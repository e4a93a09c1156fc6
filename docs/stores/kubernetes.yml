# What a client of `kubernetes://` may do, and no more. Apply it in the namespace of the locks:
# kubectl --namespace NAMESPACE apply -f kubernetes.yml
apiVersion: v1
kind: ServiceAccount
metadata:
  name: leasehold
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: leasehold
rules:
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    verbs: [get, list, watch, create, patch, delete]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: leasehold
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: leasehold
subjects:
  - kind: ServiceAccount
    name: leasehold
