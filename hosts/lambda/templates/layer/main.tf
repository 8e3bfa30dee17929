# A Python function with Dayfly's layer. See docs/guides/lambda-layer.md.
#
#   cargo xtask package lambda-layer
#   cd hosts/lambda/templates/layer && terraform init && terraform apply

terraform {
  required_version = ">= 1.5"

  required_providers {
    archive = {
      source  = "hashicorp/archive"
      version = ">= 2.4"
    }
    aws = {
      source  = "hashicorp/aws"
      version = ">= 6.28"
    }
  }
}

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

locals {
  zip = "${path.module}/../../../../target/lambda/dayfly-layer-${var.architecture}.zip"

  bucket_arn = "arn:${data.aws_partition.current.partition}:s3:::${var.data_bucket}"
}

# Terraform copies this secret into its state. Restrict access to the state as you do for the secret.
data "aws_secretsmanager_secret_version" "broker" {
  secret_id = var.broker_secret
}

data "aws_partition" "current" {}

data "archive_file" "function" {
  type        = "zip"
  source_dir  = "${path.module}/function"
  output_path = "${path.root}/.terraform/function.zip"
}

resource "aws_lambda_layer_version" "dayfly" {
  layer_name               = var.name
  filename                 = local.zip
  source_code_hash         = filebase64sha256(local.zip)
  compatible_architectures = [var.architecture]
}

resource "aws_lambda_function" "visits" {
  function_name    = var.name
  filename         = data.archive_file.function.output_path
  source_code_hash = data.archive_file.function.output_base64sha256
  runtime          = "python3.13"
  handler          = "app.handler"
  architectures    = [var.architecture]
  layers           = [aws_lambda_layer_version.dayfly.arn]
  role             = aws_iam_role.visits.arn

  # The handler and the replica share this memory.
  memory_size = 512

  # The first invocation of an environment also loads the database.
  timeout = 30

  reserved_concurrent_executions = var.concurrency

  environment {
    variables = {
      DAYFLY_BROKER     = data.aws_secretsmanager_secret_version.broker.secret_string
      DAYFLY_BROKER_LOG = var.broker_log == null ? "" : tostring(var.broker_log)
      DAYFLY_CLUSTER    = var.cluster
      DAYFLY_DATA       = var.data_bucket == "" ? "" : "s3://${var.data_bucket}/dayfly"
    }
  }
}

resource "aws_iam_role_policy" "data" {
  count = var.data_bucket == "" ? 0 : 1

  name = "data"
  role = aws_iam_role.visits.id

  # Without ListBucket on the whole bucket, S3 reports a missing object as access denied.
  policy = jsonencode({
    Version = "2012-10-17"
    Statement = [
      {
        Effect   = "Allow"
        Action   = ["s3:ListBucket"]
        Resource = local.bucket_arn
      },
      {
        Effect   = "Allow"
        Action   = ["s3:GetObject", "s3:PutObject", "s3:DeleteObject"]
        Resource = "${local.bucket_arn}/dayfly/${var.cluster}/*"
      },
    ]
  })
}

resource "aws_iam_role" "visits" {
  name = var.name

  assume_role_policy = jsonencode({
    Version = "2012-10-17"
    Statement = [{
      Effect    = "Allow"
      Action    = "sts:AssumeRole"
      Principal = { Service = "lambda.amazonaws.com" }
    }]
  })
}

resource "aws_iam_role_policy_attachment" "logs" {
  role       = aws_iam_role.visits.name
  policy_arn = "arn:${data.aws_partition.current.partition}:iam::aws:policy/service-role/AWSLambdaBasicExecutionRole"
}

output "function_name" {
  description = "The function to invoke."
  value       = aws_lambda_function.visits.function_name
}

output "layer_arn" {
  description = "The layer version, which other functions can use too."
  value       = aws_lambda_layer_version.dayfly.arn
}
