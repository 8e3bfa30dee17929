# A Python function with Dayfly's layer, and the bucket that its replicas share.
#
#   cargo xtask package lambda-layer
#   cd hosts/lambda/templates/bucket && terraform init && terraform apply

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
  default     = "dayfly-bucket-visits"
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

variable "architecture" {
  description = "x86_64, or arm64 for a layer that was built with --arm64."
  type        = string
  default     = "x86_64"
}

locals {
  zip = "${path.module}/../../../../target/lambda/dayfly-layer-${var.architecture}.zip"

  broker = "s3://${aws_s3_bucket.database.bucket}/dayfly"
}

data "aws_partition" "current" {}

data "archive_file" "function" {
  type        = "zip"
  source_dir  = "${path.module}/../layer/function"
  output_path = "${path.root}/.terraform/function.zip"
}

# Leave versioning off: every commit replaces an object, and each old version would be billed.
resource "aws_s3_bucket" "database" {
  bucket_prefix = "dayfly-"

  # The bucket holds the only durable copy of the database. To destroy everything else, first run
  # `terraform state rm aws_s3_bucket.database aws_s3_bucket_public_access_block.database`.
  lifecycle {
    prevent_destroy = true
  }
}

resource "aws_s3_bucket_public_access_block" "database" {
  bucket                  = aws_s3_bucket.database.id
  block_public_acls       = true
  block_public_policy     = true
  ignore_public_acls      = true
  restrict_public_buckets = true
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

  environment {
    variables = {
      DAYFLY_BROKER  = local.broker
      DAYFLY_CLUSTER = var.cluster
    }
  }

  depends_on = [aws_iam_role_policy.database]
}

resource "aws_iam_role_policy" "database" {
  name = "database"
  role = aws_iam_role.visits.id

  # Without ListBucket, S3 reports a missing object as access denied.
  policy = jsonencode({
    Version = "2012-10-17"
    Statement = [
      {
        Effect   = "Allow"
        Action   = ["s3:ListBucket"]
        Resource = aws_s3_bucket.database.arn
      },
      {
        Effect   = "Allow"
        Action   = ["s3:GetObject", "s3:PutObject"]
        Resource = "${aws_s3_bucket.database.arn}/dayfly/${var.cluster}/*"
      },
      {
        Effect = "Allow"
        Action = ["s3:DeleteObject"]
        Resource = [
          "${aws_s3_bucket.database.arn}/dayfly/${var.cluster}/segment-*",
          "${aws_s3_bucket.database.arn}/dayfly/${var.cluster}/snapshot-*",
        ]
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

output "broker" {
  description = "The value of DAYFLY_BROKER for other replicas of the cluster."
  value       = local.broker
}

output "function_name" {
  description = "The function to invoke."
  value       = aws_lambda_function.visits.function_name
}

output "layer_arn" {
  description = "The layer version, which other functions can use too."
  value       = aws_lambda_layer_version.dayfly.arn
}
