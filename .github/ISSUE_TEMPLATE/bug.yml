name: Bug report
description: Tenure does not behave as documented.
labels: [bug]
body:
  - type: textarea
    id: behavior
    attributes:
      label: What happened, and what did you expect?
    validations:
      required: true
  - type: textarea
    id: reproduction
    attributes:
      label: How can we reproduce it?
      description: A program or commands that run against `tenure dev` are the most useful.
  - type: input
    id: versions
    attributes:
      label: Versions
      description: The output of `tenure version`, the etcd version, and the Event Hubs SDK if you use one.
    validations:
      required: true
  - type: textarea
    id: diagnostics
    attributes:
      label: Output of `tenure doctor`, and logs
      description: Remove connection strings, passwords and event contents first.
      render: text
