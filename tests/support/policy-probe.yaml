# Rejects one ConfigMap. `ControlPlane::wait_for_policies` applies this after all other policies.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: policy-probe
spec:
  matchConstraints:
    resourceRules:
    - apiGroups: [""]
      apiVersions: [v1]
      operations: [CREATE]
      resources: [configmaps]
      resourceNames: [policy-probe]
  validations:
  - expression: "false"
    message: the policies are enforced
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: policy-probe
spec:
  policyName: policy-probe
  validationActions: [Deny]
