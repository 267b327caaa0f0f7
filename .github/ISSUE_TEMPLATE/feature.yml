name: Feature request
description: Tenure does not cover your use case.
labels: [enhancement]
body:
  - type: textarea
    id: problem
    attributes:
      label: What are you trying to do?
      description: Describe the stream or job, the size of the fleet, and the guarantee that you need.
    validations:
      required: true
  - type: textarea
    id: alternatives
    attributes:
      label: What do you do today?
