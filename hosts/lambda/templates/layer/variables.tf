variable "name" {
  description = "The name of the function, its role and the layer."
  type        = string
  default     = "dayfly-visits"
}

variable "broker_secret" {
  description = "The name or ARN of the Secrets Manager secret that contains the broker URL."
  type        = string
  default     = "dayfly-broker"
}

variable "cluster" {
  description = "The name of the cluster that the replicas join."
  type        = string
  default     = "main"

  validation {
    condition     = can(regex("^[a-z0-9._-]{1,64}$", var.cluster))
    error_message = "The cluster name must have 1 to 64 lower-case letters, digits, dots, underscores or hyphens."
  }
}

variable "data_bucket" {
  description = "An existing S3 bucket in this region, in which replicas save the database under dayfly/CLUSTER/. Required with Amazon MQ. If empty, the broker log holds the database."
  type        = string
  default     = ""
}

variable "broker_log" {
  description = "Whether the broker keeps a log from which new replicas load the database. By default it does unless the broker has no streams. Use the same value in the whole cluster."
  type        = bool
  default     = null
}

variable "cluster_keys_secret" {
  description = "Secret that contains the cluster keys, which seal (encrypt) frames between replicas. All replicas must have these keys. If empty, nothing is sealed."
  type        = string
  default     = ""
}

variable "confirm" {
  description = "When a write is acknowledged: once the broker confirms it (broker), once the replica applies it (local), or once it is also saved in data_bucket (stored). If empty, once it is in the broker log, or in data_bucket on a broker without streams."
  type        = string
  default     = ""

  validation {
    condition     = contains(["", "broker", "local", "stored"], var.confirm)
    error_message = "The value of confirm must be empty, broker, local or stored."
  }
}

variable "linger" {
  description = "How long a replica stays awake after a response, which is billed: confirmed, quiet, quiet:SECONDS or a number of seconds. If empty, the default of the setting linger applies."
  type        = string
  default     = ""
}

variable "trigger_hosts" {
  description = "Hosts that triggers may call. Include lambda.REGION.amazonaws.com for triggers that invoke functions."
  type        = list(string)
  default     = []
}

variable "trigger_functions" {
  description = "The ARNs of the functions that triggers may invoke."
  type        = list(string)
  default     = []
}

variable "store_mib" {
  description = "Maximum size of the database, in MiB."
  type        = number
  default     = 64
}

variable "broker_log_mib" {
  description = "Size of the broker log in MiB, which is fixed once it exists. If empty, eight times the store's size, and at least 512."
  type        = string
  default     = ""
}

variable "inbox_mib" {
  description = "Size of each replica's inbox in MiB. If empty, 16."
  type        = string
  default     = ""
}

variable "retention" {
  description = "Seconds for which a frozen replica stays a member. Use the same value in the whole cluster. If empty, 7200."
  type        = string
  default     = ""
}

variable "queue_type" {
  description = "Type of new RabbitMQ queues: classic or quorum. If empty, quorum only for a broker with several URLs."
  type        = string
  default     = ""
}

variable "max_staleness_ms" {
  description = "Age in milliseconds up to which a read needs no broker. If empty, each invocation first reads its inbox."
  type        = string
  default     = ""
}

variable "log_level" {
  description = "How much is logged: off, error, warn, info, debug or trace. If empty, info."
  type        = string
  default     = ""
}

variable "metrics_namespace" {
  description = "CloudWatch namespace for Dayfly's metrics, which are billed as custom metrics. If empty, none are written."
  type        = string
  default     = ""
}

variable "subnet_ids" {
  description = "Subnets in which the function runs, such as those of a private broker. To reach a bucket from there, it needs a gateway endpoint or a NAT gateway. If empty, it runs outside a VPC."
  type        = list(string)
  default     = []
}

variable "security_group_ids" {
  description = "Security groups of the function. Required with subnets."
  type        = list(string)
  default     = []
}

variable "alarm_topic" {
  description = "ARN of an SNS topic that the alarms notify. If empty, they only show in CloudWatch."
  type        = string
  default     = ""
}

variable "concurrency" {
  description = "Reserved concurrency, which caps the number of replicas and broker connections. -1 means no limit, and is required unless the account's concurrency quota leaves 100 unreserved."
  type        = number
  default     = -1
}

variable "architecture" {
  description = "x86_64, or arm64 for a layer that was built with --arm64."
  type        = string
  default     = "x86_64"
}
