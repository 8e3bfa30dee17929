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

locals {
  zip = "${path.module}/../../../../target/lambda/dayfly-layer-${var.architecture}.zip"

  bucket_arn = "arn:${data.aws_partition.current.partition}:s3:::${var.data_bucket}"
}

# Terraform copies these secrets into its state. Restrict access to the state as you do for them.
data "aws_secretsmanager_secret_version" "broker" {
  secret_id = var.broker_secret
}

data "aws_secretsmanager_secret_version" "cluster_keys" {
  count     = var.cluster_keys_secret == "" ? 0 : 1
  secret_id = var.cluster_keys_secret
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

  dynamic "vpc_config" {
    for_each = length(var.subnet_ids) == 0 ? [] : [1]

    content {
      subnet_ids         = var.subnet_ids
      security_group_ids = var.security_group_ids
    }
  }

  # Lambda checks the role's access to the network when it creates the function.
  depends_on = [aws_iam_role_policy_attachment.network]

  environment {
    variables = {
      DAYFLY_BROKER     = data.aws_secretsmanager_secret_version.broker.secret_string
      DAYFLY_BROKER_LOG = var.broker_log == null ? "" : tostring(var.broker_log)
      DAYFLY_CLUSTER    = var.cluster
      DAYFLY_DATA       = var.data_bucket == "" ? "" : "s3://${var.data_bucket}/dayfly"
      DAYFLY_CONFIRM    = var.confirm
      DAYFLY_LINGER     = var.linger
      DAYFLY_STORE_MIB  = tostring(var.store_mib)

      DAYFLY_CLUSTER_KEYS  = join(",", data.aws_secretsmanager_secret_version.cluster_keys[*].secret_string)
      DAYFLY_TRIGGER_HOSTS = join(",", var.trigger_hosts)

      DAYFLY_BROKER_LOG_MIB    = var.broker_log_mib
      DAYFLY_INBOX_MIB         = var.inbox_mib
      DAYFLY_RETENTION         = var.retention
      DAYFLY_QUEUE_TYPE        = var.queue_type
      DAYFLY_MAX_STALENESS_MS  = var.max_staleness_ms
      DAYFLY_LOG_LEVEL         = var.log_level
      DAYFLY_METRICS_NAMESPACE = var.metrics_namespace
    }
  }

  lifecycle {
    precondition {
      condition     = var.confirm != "stored" || var.data_bucket != ""
      error_message = "Setting confirm to \"stored\" requires a data_bucket."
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

resource "aws_iam_role_policy_attachment" "network" {
  count = length(var.subnet_ids) == 0 ? 0 : 1

  role       = aws_iam_role.visits.name
  policy_arn = "arn:${data.aws_partition.current.partition}:iam::aws:policy/service-role/AWSLambdaVPCAccessExecutionRole"
}

resource "aws_iam_role_policy" "triggers" {
  count = length(var.trigger_functions) == 0 ? 0 : 1

  name = "triggers"
  role = aws_iam_role.visits.id

  policy = jsonencode({
    Version = "2012-10-17"
    Statement = [{
      Effect   = "Allow"
      Action   = ["lambda:InvokeFunction"]
      Resource = var.trigger_functions
    }]
  })
}

output "function_name" {
  description = "The function to invoke."
  value       = aws_lambda_function.visits.function_name
}

output "layer_arn" {
  description = "The layer version, which other functions can use too."
  value       = aws_lambda_layer_version.dayfly.arn
}
